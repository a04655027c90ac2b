package sqlscan

import (
	"cmp"
	"hash/maphash"
	"regexp"
	"strings"
	"unicode/utf8"
)

// These limits bound the memory that SQL can cost.
const (
	maxParameters       = 1000
	maxNameLength       = 200 // of a parameter, in bytes
	maxIdentifiers      = 10000
	maxIdentifierLength = 63        // PostgreSQL truncates longer identifiers too.
	maxBodyLength       = 256 << 10 // of SQL within a string constant, in bytes
	maxDepth            = 8         // of SQL within strings, and of calls whose arguments are examined
	// MaxNamePositions is the most bind parameters that one statement can pass as names to set_config.
	MaxNamePositions = 100
)

// Risk says why code may leave session state that cannot be read. An example is "uses LOAD".
type Risk string

// These risks have a fixed text.
const (
	ComputedName  Risk = "may set a parameter whose name is unknown"
	DynamicSQL    Risk = "runs dynamic SQL"
	OtherLanguage Risk = "runs code that is neither SQL nor PL/pgSQL"
	UnreadableSQL Risk = "uses SQL that the proxy cannot examine"
	loadsLibrary  Risk = "uses LOAD"
	setsSeed      Risk = "sets the seed of random()"
)

// RiskyBuiltins lists PostgreSQL's own functions that leave state which cannot be read, or that run dynamic SQL.
var RiskyBuiltins = []string{
	"setseed", "pg_backup_start", "pg_start_backup", "pg_replication_origin_session_setup",
	"query_to_xml", "query_to_xml_and_xmlschema", "table_to_xml", "table_to_xml_and_xmlschema",
	"schema_to_xml", "schema_to_xml_and_xmlschema", "database_to_xml", "database_to_xml_and_xmlschema",
	"ts_stat", "ts_rewrite",
}

// Effects is what some SQL may have done to its session. The zero value has no effects.
type Effects struct {
	// Parameters has the names that the SQL sets or reads, and that pg_settings may not list.
	Parameters map[string]bool
	// SetsSearchPath means that the SQL may change which objects a name refers to.
	SetsSearchPath bool
	// HasBackslashInString means that the result is only valid if standard_conforming_strings was on, and if the
	// encoding never uses the byte of a backslash within another character.
	HasBackslashInString bool
	// Risk is the first risk in the SQL itself. Catalog.FindRisk finds those of the objects that it uses.
	Risk Risk

	identifiers map[nameHash]bool
}

// Scan adds the effects of a client's SQL, which ends at a zero byte or with the input. If readMore is not nil, it
// supplies the parts after sql. Scan returns the numbers of the bind parameters that are names for set_config. The
// caller must pass their values to AddParameter.
func (e *Effects) Scan(sql []byte, readMore func() []byte) (namePositions []int) {
	s := scanner{lexer: lexer{input: sql, readMore: readMore, maxText: maxNameLength}, effects: e}
	s.scanAll()
	return s.namePositions
}

// AddRisk records a risk, unless there is one already.
func (e *Effects) AddRisk(r Risk) { e.Risk = cmp.Or(e.Risk, r) }

var (
	// superuserOnlyNames lists the built-in parameters that pg_settings hides from most roles.
	superuserOnlyNames = map[string]bool{"dynamic_library_path": true, "extension_control_path": true}
	// searchPathNames lists the words after SET that change the search path. The path can depend on the role.
	searchPathNames = map[string]bool{
		"search_path": true, "schema": true, "role": true, "authorization": true, "session_authorization": true,
	}
	validName = regexp.MustCompile(`^[a-z_][\w$.]*$`)
)

func isASCII(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r >= utf8.RuneSelf })
}

// AddParameter records that a parameter may have been set. A name beyond ASCII counts as unknown, because the client's
// encoding may change.
func (e *Effects) AddParameter(name string) {
	if !isASCII(name) || len(name) > maxNameLength {
		e.AddRisk(ComputedName)
		return
	}
	switch name = strings.ToLower(name); {
	case searchPathNames[name]:
		e.SetsSearchPath = true
	case name == "seed":
		e.AddRisk(setsSeed)
	case e.Parameters[name] || !strings.Contains(name, ".") && !superuserOnlyNames[name] ||
		!validName.MatchString(name):
		// The name is recorded already, is listed in pg_settings, or cannot be a parameter.
	case len(e.Parameters) >= maxParameters:
		e.AddRisk(ComputedName)
	case e.Parameters == nil:
		e.Parameters = map[string]bool{name: true}
	default:
		e.Parameters[name] = true
	}
}

// nameHash is the hash of an unqualified name or a keyword.
type nameHash uint64

const (
	anyIdentifier nameHash = iota // stands for the identifiers that were too many to record
	anyRelation                   // stands for a computed identifier; see Catalog.AddRelation
)

var hashSeed = maphash.MakeSeed()

// hashIdentifier ignores the rest of a name after its third digit, because drivers generate endless names for
// savepoints and cursors. It also stops at the first byte beyond ASCII, which depends on the encoding.
func hashIdentifier(name []byte) nameHash {
	name = name[:min(len(name), maxIdentifierLength)]
	digits := 0
	for i, c := range name {
		if c >= utf8.RuneSelf || digits == 3 {
			return ^nameHash(maphash.Bytes(hashSeed, name[:i]))
		}
		if isDigit(c) {
			digits++
		}
	}
	return nameHash(maphash.Bytes(hashSeed, name))
}

func (e *Effects) addIdentifier(id nameHash) {
	switch {
	case e.identifiers[id]:
	case e.identifiers == nil:
		e.identifiers = map[nameHash]bool{id: true}
	case len(e.identifiers) >= maxIdentifiers:
		e.identifiers[anyIdentifier] = true
	default:
		e.identifiers[id] = true
	}
}

// MayContain reports whether the SQL may contain an identifier, or an unreserved keyword in lower case.
func (e *Effects) MayContain(name string) bool {
	return e.identifiers[hashIdentifier([]byte(name))] || e.identifiers[anyIdentifier]
}

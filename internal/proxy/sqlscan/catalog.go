package sqlscan

import (
	"cmp"
	"fmt"
	"hash/maphash"
	"slices"
)

// These limits bound the memory of a Catalog.
const (
	maxDependencies = 1 << 20
	maxCauses       = 50000
)

// These names stand for code that runs although no SQL names it.
const (
	EverySession = ""      // for operators, casts, domains and login triggers
	EveryDDL     = "(DDL)" // for the other event triggers
)

// MaxDefinitionLength is the length in bytes from which a definition is a risk. The caller may omit the rest.
const MaxDefinitionLength = 1 << 20

// Object is a function, or a relation with an expression such as a policy or a default.
type Object struct {
	// Version identifies a function together with its body. It is empty for other objects.
	Version     string
	Name        string // unqualified
	Description string // for messages, such as: function "audit"
	// Definition is code in SQL or PL/pgSQL, unless IsOtherLanguage is set.
	Definition      string
	IsOtherLanguage bool
	IsRelation      bool
	// IsStateless means that the object is declared to have no risk. Only its parameters count.
	IsStateless bool
}

// Catalog knows which objects of a database are a risk for the sessions that use them. The caller adds all objects and
// dependencies, and calls PropagateRisks. After that, the catalog is safe for concurrent use.
type Catalog struct {
	// Shared has the effects that count for every session, such as the names of all parameters.
	Shared Effects

	// dependencies is sorted by PropagateRisks, which keeps only those that lead to a risk.
	dependencies      []dependency
	statelessVersions map[versionHash]bool
	// objectsWithComputedIdentifier could use every relation, so one risky relation makes all of them risky.
	objectsWithComputedIdentifier []cause
	causes                        []cause
	// directCauseCount is the number of causes from AddObject, which precede those from PropagateRisks.
	directCauseCount int
	causeIndex       map[nameHash]int // for each risky name, the position of the cause in causes
}

// dependency means that a use of one name may run code of another.
type dependency struct {
	dependent, referenced nameHash
	version               versionHash // of the object whose definition has the reference, or 0
}

// versionHash is the hash of an Object.Version.
type versionHash uint64

func compareDependencies(a, b dependency) int {
	return cmp.Or(cmp.Compare(a.referenced, b.referenced), cmp.Compare(a.dependent, b.dependent),
		cmp.Compare(a.version, b.version))
}

// cause is an object whose own definition is a risk.
type cause struct {
	name        nameHash
	version     versionHash
	description string
	risk        Risk
	path        string // a value of indirectPaths, or empty
}

// indirectPaths explains how a session reaches an object that has no evident connection with its SQL.
var indirectPaths = map[nameHash]string{
	hashIdentifier([]byte(EverySession)): ", through an operator, a cast, a domain or a login trigger,",
	hashIdentifier([]byte(EveryDDL)):     ", through an event trigger,",
	anyRelation:                          ", through a computed identifier,",
	anyIdentifier:                        ", through one of too many names to record,",
}

// AddObject examines the definition of an object.
func (c *Catalog) AddObject(o Object) {
	var e Effects
	if o.IsOtherLanguage {
		e.Risk = OtherLanguage
	} else if len(o.Definition) >= MaxDefinitionLength {
		e.Risk, o.IsStateless = UnreadableSQL, false // The omitted text may name parameters.
	}
	if o.IsRelation {
		c.AddRelation(o.Name)
	} else if slices.Contains(QuotingFunctions, o.Name) {
		e.AddRisk("may replace a built-in function that quotes dynamic SQL")
	}
	scanCode(&e, routineBody, []byte(o.Definition), 0)
	for name := range e.Parameters {
		c.Shared.AddParameter(name)
	}
	c.Shared.SetsSearchPath = c.Shared.SetsSearchPath || e.SetsSearchPath
	version := versionHash(maphash.String(hashSeed, o.Version))
	switch name := hashIdentifier([]byte(o.Name)); {
	case o.IsStateless:
		if c.statelessVersions == nil {
			c.statelessVersions = map[versionHash]bool{}
		}
		if len(c.statelessVersions) < maxCauses {
			c.statelessVersions[version] = true
		}
	case e.Risk == "":
		if e.identifiers[anyRelation] && len(c.objectsWithComputedIdentifier) < maxCauses {
			c.objectsWithComputedIdentifier = append(c.objectsWithComputedIdentifier,
				cause{name: name, version: version, description: o.Description})
		}
		for referenced := range e.identifiers {
			c.appendDependency(dependency{name, referenced, version})
		}
	case len(c.causes) < maxCauses:
		c.causes = append(c.causes, cause{name: name, version: version, description: o.Description, risk: e.Risk})
	default:
		c.Shared.AddRisk(UnreadableSQL)
	}
}

// HasRisks reports whether any object is a risk. Otherwise, dependencies do not matter.
func (c *Catalog) HasRisks() bool { return len(c.causes) > 0 }

// AddDependency records that a use of one name may run code of another, as a table runs its trigger's function.
func (c *Catalog) AddDependency(dependent, referenced string) {
	c.appendDependency(dependency{hashIdentifier([]byte(dependent)), hashIdentifier([]byte(referenced)), 0})
}

// AddRelation records that a name is a relation's, so that a computed identifier may refer to it. The same goes
// for a function that can be called with just a row, because t.f means f(t).
func (c *Catalog) AddRelation(name string) {
	c.appendDependency(dependency{anyRelation, hashIdentifier([]byte(name)), 0})
}

func (c *Catalog) appendDependency(d dependency) {
	if len(c.dependencies) < maxDependencies {
		c.dependencies = append(c.dependencies, d)
	}
}

// PropagateRisks passes each risk on to the objects that depend on its cause, directly or indirectly.
func (c *Catalog) PropagateRisks() {
	dependencies := c.dependencies
	if c.dependencies = nil; !c.HasRisks() {
		return
	}
	if len(dependencies) == maxDependencies {
		c.Shared.AddRisk(UnreadableSQL)
	}
	slices.SortFunc(dependencies, compareDependencies)
	dependencies = slices.Compact(dependencies)
	c.causeIndex, c.directCauseCount = map[nameHash]int{}, len(c.causes)
	var queue []nameHash
	markRisky := func(name nameHash, index int) {
		if _, isMarked := c.causeIndex[name]; !isMarked {
			if path, isIndirect := indirectPaths[name]; isIndirect && c.causes[index].name != name {
				indirect := c.causes[index]
				indirect.path = path
				c.causes, index = append(c.causes, indirect), len(c.causes)
			}
			c.causeIndex[name], queue = index, append(queue, name)
		}
	}
	for i, s := range c.causes {
		markRisky(s.name, i)
	}
	for markRisky(anyIdentifier, 0); len(queue) > 0; queue = queue[1:] {
		if queue[0] == anyRelation { // The messages name these objects, which their owner may declare stateless.
			risk := Risk("computes an identifier that may lead to " + c.causes[c.causeIndex[anyRelation]].description)
			for _, object := range c.objectsWithComputedIdentifier {
				object.risk = risk
				c.causes = append(c.causes, object)
				markRisky(object.name, len(c.causes)-1)
			}
		}
		i, _ := slices.BinarySearchFunc(dependencies, dependency{referenced: queue[0]}, compareDependencies)
		for ; i < len(dependencies) && dependencies[i].referenced == queue[0]; i++ {
			markRisky(dependencies[i].dependent, c.causeIndex[queue[0]])
			c.dependencies = append(c.dependencies, dependencies[i])
		}
	}
	slices.SortFunc(c.dependencies, compareDependencies)
}

// FindRisk returns a risk of a session's SQL or of the objects that this SQL may use, or "" if there is none.
func (c *Catalog) FindRisk(session *Effects) Risk {
	switch {
	case session.Risk != "":
		return session.Risk
	case c.Shared.Risk != "":
		return "is in a database with too many definitions or custom parameters"
	}
	first, isFound := c.causeIndex[hashIdentifier([]byte(EverySession))]
	for name := range session.identifiers {
		if i, isRisky := c.causeIndex[name]; isRisky && (!isFound || i < first) {
			first, isFound = i, true
		}
	}
	if !isFound {
		return ""
	}
	found := c.causes[first]
	return Risk(fmt.Sprintf("may have used%s %s, which %s", found.path, found.description, found.risk))
}

package coded

// These types distinguish the strings and numbers among the parameters of one code. A caller converts its value, as in
// coded.File(path), which also names the argument.
type (
	// Address is a host with a port.
	Address string
	// Comment is a free text of a user.
	Comment string
	// Database is the name of a database.
	Database string
	// File is the path of a file.
	File string
	// Host is a host name or an IP address.
	Host string
	// Kind says what sort of thing another argument is.
	Kind string
	// Node is the name of a node.
	Node string
	// Package is the version of an installed package.
	Package string
	// Parameter is the name of a PostgreSQL parameter.
	Parameter string
	// Role is the name of a database role.
	Role string
	// State is the state of a session, a job or a device.
	State string
	// Relation is the name of a table.
	Relation string
	// Value is the value of a PostgreSQL parameter.
	Value string
	// Library is the version of a loaded library.
	Library string
	// Count is a number of things.
	Count int
	// Port is a TCP port.
	Port int
	// Quorum is the number of standbys for which a commit waits.
	Quorum int
	// Total is the size of a set.
	Total int
	// Unknown says that a state could not be determined.
	Unknown bool
)

// label wraps an argument of any type. Only the wrapped value is stored.
type label[T any] struct{ value T }

func (l label[T]) unlabeled() any { return l.value }

// Expected is the value that another argument should have or reach.
type Expected[T any] struct{ label[T] }

// AsExpected labels an argument as Expected.
func AsExpected[T any](value T) Expected[T] { return Expected[T]{label[T]{value}} }

// Former is a value that precedes another argument.
type Former[T any] struct{ label[T] }

// AsFormer labels an argument as Former.
func AsFormer[T any](value T) Former[T] { return Former[T]{label[T]{value}} }

// Subject is the thing that a message is about.
type Subject[T any] struct{ label[T] }

// AsSubject labels an argument as Subject.
func AsSubject[T any](value T) Subject[T] { return Subject[T]{label[T]{value}} }

// Remark is an optional addition to a message.
type Remark[T any] struct{ label[T] }

// AsRemark labels an argument as Remark.
func AsRemark[T any](value T) Remark[T] { return Remark[T]{label[T]{value}} }

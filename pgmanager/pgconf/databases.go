package pgconf

// Matriarch creates each listed database once in every group, and records its name in a table of the database postgres.
// A database that an operator has dropped is not created again, because an empty one would obstruct a restore. The
// names of databases that existed already are recorded too.
const (
	// CreateDatabasesTableSQL creates the table, and is safe against concurrent calls.
	CreateDatabasesTableSQL = `SELECT pg_advisory_xact_lock(7023184650); CREATE SCHEMA IF NOT EXISTS matriarch;
		CREATE TABLE IF NOT EXISTS matriarch.databases (name text PRIMARY KEY, made timestamptz NOT NULL DEFAULT now())`
	// IsDatabaseRecordedSQL returns whether the name $1 is recorded. Without the table it fails with UndefinedTable.
	IsDatabaseRecordedSQL = "SELECT EXISTS (SELECT FROM matriarch.databases WHERE name = $1)"
	// RecordDatabaseSQL records the name $1.
	RecordDatabaseSQL = "INSERT INTO matriarch.databases (name) VALUES ($1) ON CONFLICT DO NOTHING"
	// UndefinedTable is the SQLSTATE of a missing table.
	UndefinedTable = "42P01"
)

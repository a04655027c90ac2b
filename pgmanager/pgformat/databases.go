package pgformat

// Matriarch creates each configured database once in every group, and records its name in the table matriarch.databases
// of the database postgres. A recorded database that an operator has dropped is not created again, because an empty
// database would obstruct a restore. Databases that already existed are recorded too.
const (
	// CreateDatabasesTableSQL creates the table matriarch.databases if it is missing, and fails with ReservedName if
	// another role controls it. Concurrent sessions may run it. The table belongs to ManagerRole, so that the default
	// privileges of the DBA's superuser do not apply to it.
	CreateDatabasesTableSQL = `SELECT pg_advisory_xact_lock(7023184650);
		SELECT set_config('role', rolname, true) FROM pg_roles WHERE rolname = '` + ManagerRole + `' AND rolsuper;
		` + CreateSchemaSQL + `;
		CREATE TABLE IF NOT EXISTS matriarch.databases (name text PRIMARY KEY, made timestamptz NOT NULL DEFAULT now())`
	// IsDatabaseRecordedSQL returns whether matriarch.databases has the name $1. It fails with UndefinedTable if the
	// table does not exist. GuardSchemaSQL must precede it.
	IsDatabaseRecordedSQL = "SELECT EXISTS (SELECT FROM matriarch.databases WHERE name = $1)"
	// RecordDatabaseSQL adds the name $1 to matriarch.databases.
	RecordDatabaseSQL = "INSERT INTO matriarch.databases (name) VALUES ($1) ON CONFLICT DO NOTHING"
	// UndefinedTable is the SQLSTATE of a missing table.
	UndefinedTable = "42P01"
)

package pgformat

import (
	"testing"
)

func TestWithoutManaged(t *testing.T) {
	conf, _ := EnsureInclude([]byte("work_mem = '5MB'\n"), "/state/pg/managed.conf")
	managed := RenderManaged(Settings{
		Name: "n1", Host: "h", Port: 5432, ListenAddresses: "*", SocketDir: "/run", HBAFile: "/state/pg/hba.conf",
		SyncNames:       "ANY 1 (x)",
		PrimaryConninfo: "host=x", TLS: &TLS{Server: KeyPair{Cert: "/state/c"}},
		ArchiveCommand: "matriarch wal push %f",
		Parameters:     map[string]string{"shared_buffers": "1GB", "archive_command": "it's", "search_path": "it's"},
	})
	const want = `work_mem = '5MB'

# Parameters that this server used while Matriarch managed it
client_connection_check_interval = '1s'
cluster_name = 'n1'
fsync = 'on'
full_page_writes = 'on'
ignore_checksum_failure = 'off'
listen_addresses = '*'
log_destination = 'stderr'
log_line_prefix = '%m [%p] %q%u@%d '
log_lock_waits = 'on'
logging_collector = 'off'
max_connections = '200'
max_replication_slots = '16'
max_wal_senders = '10'
max_worker_processes = '16'
password_encryption = 'scram-sha-256'
port = '5432'
search_path = 'it''s'
shared_buffers = '1GB'
tcp_keepalives_count = '4'
tcp_keepalives_idle = '10'
tcp_keepalives_interval = '5'
unix_socket_directories = '/run'
wal_keep_size = '128MB'
wal_level = 'logical'
wal_log_hints = 'on'
zero_damaged_pages = 'off'
hba_file = '/data/hba'
`
	got, changed := WithoutManaged(conf, managed, Setting{"hba_file", "/data/hba"})
	if string(got) != want || !changed {
		t.Errorf("%v\n%s", changed, got)
	}
	if again, changed := WithoutManaged(got, managed); changed || string(again) != want {
		t.Errorf("repeated: %s", again)
	}
}

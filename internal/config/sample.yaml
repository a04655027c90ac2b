# Matriarch's configuration of one node. Every value shown is the default; node.id, node.name and advertise must be set.
node:
  # UUID of this node, drawn by bootstrap or join. Never changed, never copied to another host.
  id: ""
  # Name people use for this node: 1 to 40 of a-z, 0-9 and hyphen; unique in the cluster.
  name: ""
  # Group this node's PostgreSQL belongs to: 0 is the coordinator, 1, 2, 3 ... are workers.
  group: 0
  # Failure zone (rack, data centre): voters are spread over zones.
  zone: ""
  # This node only votes: it has no PostgreSQL and no group. Written by 'matriarch join --arbiter', never changed.
  arbiter: false
  tags:
    # Never make this node a primary.
    nofailover: false
    # Never count this node among those that acknowledge commits.
    nosync: false
    # Answer 503 to GET /replica, so that load balancers send no reads here; the proxies send none either.
    noloadbalance: false
    # Prefer this standby as the source of new nodes' clones, to spare the primary.
    clonefrom: false
    # Name of the member of the group to stream from, in place of the primary. While that member is away, this standby streams from the primary.
    replicatefrom: ""
    # Get WAL from the archive only, without a replication slot. Implies nosync.
    nostream: false
    # Among equally good candidates the greatest becomes primary; 0 means never (0 to 1000).
    failover_priority: 1
    # In groups of mode on, the standbys with the greatest confirm commits while they are connected (0 to 1000).
    sync_priority: 0
# Address and port for the other nodes: Raft, RPC, gossip and joining share it, all in mutual TLS.
listen: 0.0.0.0:7400
# Address and port under which the other nodes reach listen.
advertise: ""
api:
  # Address and port of the HTTP API and the health checks.
  listen: 0.0.0.0:8008
  # Address and port under which others reach the API.
  advertise: ""
  # What is told without a credential. open: what health checks and monitoring need (docs/security.md); closed: the status of health checks.
  reads: open
  # on: whoever shows a credential may change things with Patroni's requests and on the web page, over HTTPS (docs/clients.md).
  writes: "off"
  # on: the node serves the web page at /ui/ (docs/page.md); off: it does not.
  ui: ""
  # Further host names and addresses by which the API is asked, such as a load balancer's. Requests for others are refused. The node's own are known.
  names: []
  # Addresses and networks of the clients that are answered; empty: all.
  allow: []
  # Requests a second that one address may make, and twice that at once; 0: no limit.
  rate_limit: 200
  # on: HTTPS only, health checks included. off: plain HTTP, and on the same port HTTPS, over which alone credentials count. The certificate is cert_file, or this node's own, which the cluster's CA signs.
  tls: "off"
  # Certificate of your own for HTTPS, with its chain. Read again when it changes.
  cert_file: ""
  # Key of cert_file.
  key_file: ""
  # CA whose client certificates are a credential. Read again when it changes.
  client_ca_file: ""
  # File with a bearer token, which is a credential; at least 20 characters. Read again when it changes.
  token_file: ""
  # User name of basic authentication, as Patroni's clients send it: with the password a credential.
  username: ""
  # File with the password of username. Read again when it changes.
  password_file: ""
# Directory for everything of Matriarch's on this host; its subdirectory secrets holds the keys and passwords, mode 0600.
state_dir: /var/lib/matriarch
# Directory of the replicated log. Best not on the disk of data_dir: a lease is only as steady as this fsync.
raft_dir: /var/lib/matriarch/raft
postgresql:
  # Directory of postgres, initdb and the other programs; all of them are taken from here.
  bin_dir: ""
  # PostgreSQL's data directory. Nothing of Matriarch's is kept inside.
  data_dir: /var/lib/matriarch/pgdata
  # Directory on a disk for WAL, owned by PostgreSQL's user. Each new data directory (initdb, clone, restore) gets its pg_wal in there. Empty: where the old one has it.
  wal_dir: ""
  # Locations of tablespaces, each with the directory where clones and restores put it on this host instead.
  tablespace_map: {}
  # Address and port of PostgreSQL.
  listen: 0.0.0.0:5432
  # Address and port under which clients, standbys and Citus reach PostgreSQL.
  advertise: ""
  # Operating system user that PostgreSQL runs as.
  user: ""
  # Directory of PostgreSQL's Unix socket (at most 92 bytes). /run/postgresql is where Debian's psql looks; bootstrap and join write it for the only node of a host.
  socket_dir: /var/lib/matriarch/run
  # Database superuser that Matriarch and Citus log in as.
  superuser: postgres
  # Database user that standbys stream as.
  replication_user: matriarch_replication
  # Settings for postgresql.conf. Those that Matriarch manages are refused.
  parameters: {}
  # Lines of pg_hba.conf for clients, after those that Matriarch needs. They take the place of the default lines; the word default as a line of its own stands for these.
  hba: []
  # Data directories that clones leave aside, at most; 0: no limit. Beyond it the oldest goes if all of it came from a primary, and else a clone is refused.
  set_aside_limit: 2
  # File for what the server prints: its log, unless log_destination or logging_collector says otherwise.
  log_file: /var/lib/matriarch/postgresql.log
certificates:
  # How long a new certificate of this node is valid; it is renewed after two thirds of that.
  lifetime: 8760h0m0s
  # Further host names and addresses under which clients reach this PostgreSQL, for its server certificate.
  names: []
  # Server certificate of your own for PostgreSQL, with its chain. It must name the host of postgresql.advertise, and ca_file its CA. Read again when it changes; what does not fit is refused, and what was in use stays.
  cert_file: ""
  # Key of cert_file.
  key_file: ""
  # CA of your own that signs PostgreSQL's certificates, trusted beside the cluster's; the same on all nodes. Whoever it signs a client certificate for may log in under that name where pg_hba.conf says cert.
  ca_file: ""
citus:
  # Load the Citus extension and keep its metadata right. The same on all nodes.
  enabled: true
proxy:
  coordinator:
    # Address and port through which clients reach the primary of that kind: the coordinator's, or any worker's. Empty: off.
    listen: ""
  worker:
    # Address and port through which clients reach the primary of that kind: the coordinator's, or any worker's. Empty: off.
    listen: ""
  standby:
    # Address and port through which clients reach standbys. Empty: off.
    listen: ""
    # Whose standbys take readers.
    groups: coordinator
    # A standby with more than this left to replay gets no new readers; 0: no limit. Positions are reported every 5 s.
    max_lag_bytes: 16777216
  # Connections at the same time on each listener, those that wait for a server included.
  max_connections: 1000
  # Of these, from one client address; 0: no limit of its own.
  max_per_client: 0
  # Longest time that a new connection waits for a server, for instance during a switchover; then it is refused (57P03).
  wait_limit: 10s
  # Longest time for one attempt to connect to a server, and for that server's first answer.
  connect_timeout: 3s
  # Every connection begins with a PROXY header of version 2, which a load balancer in front must send. Whoever reaches the port can claim any address.
  proxy_protocol: false
log:
  # Least severe level that is logged.
  level: info
  # auto: text on a terminal, else JSON.
  format: auto
sentinel:
  # Unix socket between agent and sentinel (at most 107 bytes).
  socket: /var/lib/matriarch/sentinel.sock
  # Whether the machine is reset at the end of a lease when the sentinel cannot fence. automatic: if the device can be had; required: no primary here without it.
  watchdog: "off"
  # Device of the kernel's watchdog. It needs a driver (softdog, or better the hardware's) without nowayout, and nobody else who uses it.
  watchdog_device: /dev/watchdog
hooks:
  # Command and arguments, run before this node is promoted. Not zero: it gives its lease back, and another node is tried.
  pre_promote: []
  # Command and arguments, run before this node is promoted in place of another that did not give its lease back, to make sure of that one's end; MATRIARCH_OLD_PRIMARY names it.
  fence_command: []
  # When fence_command fails. refuse: this node gives its lease back; ignore: it is promoted all the same, as the lease alone is proof enough.
  fence_failure: refuse
  # Command and arguments, run before PostgreSQL is stopped cleanly, which waits for it and ignores its result. Clients of a primary wait as well during planned work, 5 s at most.
  before_stop: []
  # Command and arguments, run after this node became primary or standby. Nothing waits for it.
  on_role_change: []
  patroni:
    # Command and arguments as of Patroni's callback: called with on_start, primary or replica, and the cluster's name, after PostgreSQL was started in the role it had.
    on_start: []
    # The same with on_stop, after PostgreSQL has ended.
    on_stop: []
    # The same with on_restart, after a restart on request, in place of on_stop and on_start.
    on_restart: []
    # The same with on_reload, after the configuration was read again or PostgreSQL's parameters were changed.
    on_reload: []
    # The same with on_role_change, after PostgreSQL became primary or replica.
    on_role_change: []
  # Longest time for one run of a hook; then it is killed, and counts as failed.
  timeout: 10s
stop:
  # How long a primary about to stop tries to switch its group over first, so that clients see no error; 0: not at all. Then, or without a standby that fits, PostgreSQL is stopped and the lease given back.
  handover_timeout: 30s
# Addresses of other nodes, of which this one asks who is there while it misses any: by them nodes find each other after all have moved. The replicated state is what counts.
peers: []

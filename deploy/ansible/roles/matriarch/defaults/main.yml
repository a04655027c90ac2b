---
# The Citus group of this host (0 is the coordinator; 1, 2, 3 ... are workers), and its optional failure zone.
matriarch_group: 0
matriarch_zone: ""
# The site of this host, which cannot change once it has joined. Empty means the active site, so with two sites,
# set it for every host. The first site is named main by default.
matriarch_site: ""
# An arbiter only votes and runs no PostgreSQL. It provides the third vote for two database hosts.
matriarch_arbiter: false
# The tags of this node, as in node.tags of the configuration file, for example { nofailover: true }.
matriarch_tags: {}
# The address at which the other nodes reach this node.
matriarch_address: >-
  {{ ansible_host if ansible_host is defined and ansible_host is match('^[0-9a-fA-F.:]+$')
  else (ansible_facts.default_ipv4.address | default(ansible_facts.default_ipv6.address)) }}
matriarch_peer_port: 7400
matriarch_api_port: 8008
matriarch_postgresql_port: 5432
# The port of a new node's proxy to the primary, or 0 for no proxy. If empty, it is 6433, except that a node that joins
# a cluster without proxies gets none.
matriarch_proxy_port: ""

# The binary or the package (.deb or .rpm) to install, as a file on the Ansible control node. The role does not replace
# an installed version; use upgrade-matriarch.yml for that.
matriarch_binary: "{{ playbook_dir }}/../../bin/matriarch"
matriarch_package: ""
matriarch_unit: "{{ playbook_dir }}/../systemd/matriarch.service"
matriarch_gateway_unit: "{{ matriarch_unit | dirname }}/matriarch-gateway.service"

# The sources of the PostgreSQL and Citus packages. With "installed", the role installs nothing.
#   matriarch_postgresql_source: pgdg (the PostgreSQL project's repository), distribution, or installed
#   matriarch_citus_source: citus (the Citus project's repository), installed, or none (PostgreSQL without Citus)
matriarch_postgresql_source: pgdg
matriarch_postgresql_version: 17
matriarch_upgrade_flags: "" # for upgrade-postgres-major.yml, such as "--dry-run --trust-owners"
matriarch_citus_source: citus
matriarch_citus_version: "14.0"
matriarch_pgdg_apt_url: https://apt.postgresql.org/pub/repos/apt
matriarch_pgdg_apt_key: https://www.postgresql.org/media/keys/ACCC4CF8.asc
matriarch_pgdg_yum_url: "https://download.postgresql.org/pub/repos/yum/{{ matriarch_postgresql_version }}\
  /redhat/rhel-$releasever-$basearch"
matriarch_pgdg_yum_key: https://download.postgresql.org/pub/repos/yum/keys/PGDG-RPM-GPG-KEY-RHEL
matriarch_citus_apt_url: "https://repos.citusdata.com/community/{{ ansible_facts.distribution | lower }}/"
matriarch_citus_apt_key: https://repos.citusdata.com/community/gpgkey
matriarch_citus_yum_url: "https://repos.citusdata.com/community/el/$releasever/$basearch"
matriarch_citus_yum_key: https://repos.citusdata.com/community/gpgkey
matriarch_postgresql_bin_dir: "{{ '/usr/pgsql-' if ansible_facts.os_family == 'RedHat' else '/usr/lib/postgresql/' }}\
  {{ matriarch_postgresql_version }}/bin"

# The directory on the Ansible control node in which backup-cluster-state.yml stores its files.
matriarch_backup_dir: "{{ playbook_dir }}/backups"

# Paths on the host.
matriarch_state_dir: /var/lib/matriarch
matriarch_data_dir: "{{ matriarch_state_dir }}/pgdata"
matriarch_config_file: /etc/matriarch/matriarch.yml

# These apply only to the first node, which creates the cluster.
matriarch_cluster_name: ""
# A name with a comma, a double quote or outer spaces needs double quotes of its own, as in ['"a,b"'].
matriarch_databases: [app]
matriarch_ttl: 20s
# Options of initdb, for example { locale: en_US.UTF-8, wal-segsize: 64 }. The locale must exist on all hosts.
matriarch_initdb: {}
# The absolute path of a script that runs once after initdb. The script must exist on all database hosts.
matriarch_post_init: ""

# Additional settings, merged into the configuration file that bootstrap or join wrote. For example:
#   postgresql:
#     parameters: { shared_buffers: 8GB }
#     hba: [ "hostssl app app all scram-sha-256" ]
#   stop: { handover_timeout: 20s }
# Use the same parameters on all members of a group.
matriarch_config: {}
# Cluster settings, as accepted by `matriarch config set`, for example { ttl: 6s }. Other settings are not changed.
# Write each value as `matriarch config show` prints it (7d, not 168h), or the task reports a change on every run.
matriarch_cluster_settings: {}

# Kernel settings, written to /etc/sysctl.d/60-matriarch.conf. They are not applied in a container, where they belong to
# the host.
matriarch_sysctl:
  vm.swappiness: "1"
# The content of a systemd drop-in file, such as resource limits. For example: "[Service]\nMemoryMax=64G".
matriarch_unit_drop_in: ""

# These apply only to the hosts of the group matriarch_gateways. The first is the active site, which is at first the
# site of the first coordinator. Set it after a site switchover or failover.
matriarch_gateway_site: "{{ matriarch_proxies | map(attribute='site') | first | default('main') }}"
# The names or addresses of that site's nodes that have a proxy. With Citus, these are the coordinator's nodes.
matriarch_gateway_nodes: "{{ matriarch_gateway_proxies | map(attribute='address') | list }}"
# The ports of their proxies, as PORT or "LOCAL:PORT". A host that is also a node needs other local ports, such as
# ["7433:6433"]. The default includes the workers' and the standbys' ports if matriarch_config enables them.
matriarch_gateway_ports: "{{ matriarch_gateway_proxies | map(attribute='ports') | flatten | unique }}"
# Whether the gateway verifies the nodes, so that sessions survive their reboots: true, false or auto. With auto, an
# existing gateway stays as it is, and a new one verifies the nodes if they support that. Applications that use
# sslmode=verify-full or client certificates need false.
matriarch_gateway_verifies: auto

# How long to wait for a node to become healthy, in seconds.
matriarch_wait: 300

# These apply only to takeover.yml. The first is the file or directory on the command line of the running Patroni.
matriarch_patroni_config: /etc/patroni/config.yml
# Additional flags of `takeover check` and `takeover prepare`, for example [--pg-listen, "0.0.0.0:5432"].
matriarch_takeover_flags: []
# Additional flags of `takeover begin`, for example [--clone, db3].
matriarch_takeover_begin_flags: []
# Whether to stop after Matriarch is installed and all hosts are checked.
matriarch_takeover_check_only: false
# Whether to run `takeover finish`, which restarts every server once.
matriarch_takeover_finish: false

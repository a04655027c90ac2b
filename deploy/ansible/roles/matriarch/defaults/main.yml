---
# The group of this host: 0 is the coordinator, 1, 2, 3 ... are workers. And its failure zone, if any.
matriarch_group: 0
matriarch_zone: ""
# A host that only votes, without PostgreSQL, beside two with a database.
matriarch_arbiter: false
# Tags of this node, as in node.tags of the configuration, for instance { nofailover: true }.
matriarch_tags: {}
# The address under which the other nodes reach this one.
matriarch_address: >-
  {{ ansible_host if ansible_host is defined and ansible_host is match('^[0-9a-fA-F.:]+$')
  else (ansible_facts.default_ipv4.address | default(ansible_facts.default_ipv6.address)) }}
matriarch_peer_port: 7400
matriarch_api_port: 8008
matriarch_postgresql_port: 5432

# What is installed: a binary or a package (.deb or .rpm), a file on the machine that runs Ansible. A version that is there stays: the
# playbook upgrade-matriarch replaces it.
matriarch_binary: "{{ playbook_dir }}/../../bin/matriarch"
matriarch_package: ""
matriarch_unit: "{{ playbook_dir }}/../systemd/matriarch.service"

# Where PostgreSQL and Citus come from.
#   matriarch_postgresql_source: pgdg (the project's own repository), distribution, or installed (already there: nothing is installed)
#   matriarch_citus_source: citus (the project's own repository), installed, or none (plain PostgreSQL, without the extension)
matriarch_postgresql_source: pgdg
matriarch_postgresql_version: 17
matriarch_citus_source: citus
matriarch_citus_version: "13.0"
matriarch_pgdg_apt_url: https://apt.postgresql.org/pub/repos/apt
matriarch_pgdg_apt_key: https://www.postgresql.org/media/keys/ACCC4CF8.asc
matriarch_pgdg_yum_url: "https://download.postgresql.org/pub/repos/yum/{{ matriarch_postgresql_version }}/redhat/rhel-$releasever-$basearch"
matriarch_pgdg_yum_key: https://download.postgresql.org/pub/repos/yum/keys/PGDG-RPM-GPG-KEY-RHEL
matriarch_citus_apt_url: "https://repos.citusdata.com/community/{{ ansible_facts.distribution | lower }}/"
matriarch_citus_apt_key: https://repos.citusdata.com/community/gpgkey
matriarch_citus_yum_url: "https://repos.citusdata.com/community/el/$releasever/$basearch"
matriarch_citus_yum_key: https://repos.citusdata.com/community/gpgkey
matriarch_postgresql_bin_dir: "{{ '/usr/pgsql-' if ansible_facts.os_family == 'RedHat' else '/usr/lib/postgresql/' }}{{ matriarch_postgresql_version }}/bin"

# Where backup-control-plane puts its files, on the machine that runs Ansible.
matriarch_backup_dir: "{{ playbook_dir }}/backups"

# Where things are on the host.
matriarch_state_dir: /var/lib/matriarch
matriarch_data_dir: "{{ matriarch_state_dir }}/pgdata"
matriarch_config_file: /etc/matriarch/matriarch.yml

# For the first node only, which begins the cluster.
matriarch_databases: [app]
matriarch_ttl: 20s

# More of the configuration file, merged over what bootstrap or join wrote, for instance
#   { postgresql: { parameters: { shared_buffers: 8GB }, hba: [ "hostssl app app 10.0.0.0/8 scram-sha-256" ] }, stop: { handover_timeout: 20s } }
# Parameters are those of every node of a group alike.
matriarch_config: {}
# Settings of the cluster, as `matriarch config set` takes them, for instance { ttl: 6s }. Only these are changed.
matriarch_cluster_settings: {}

# Kernel settings, written to a file of Matriarch's own. In containers they are the host's and are left alone.
matriarch_sysctl:
  vm.swappiness: "1"
# Service limits and other lines of systemd.unit(5), as a drop-in, for instance "[Service]\nMemoryMax=64G".
matriarch_unit_drop_in: ""

# How long a node may take to get well, in seconds.
matriarch_wait: 300

---
# The flags of bootstrap and join that describe this host.
matriarch_host_flags: "{{ ['--name', inventory_hostname,
  '--listen', '0.0.0.0:%s' % matriarch_peer_port,
  '--advertise', ('[%s]:%s' if ':' in matriarch_address else '%s:%s') % (matriarch_address, matriarch_peer_port),
  '--api', '0.0.0.0:%s' % matriarch_api_port, '--state-dir', matriarch_state_dir]
  + (['--zone', matriarch_zone] if matriarch_zone | length > 0 else [])
  + (['--site', matriarch_site] if matriarch_site | length > 0 else [])
  + (matriarch_server_flags if matriarch_server else ['--arbiter']) }}"
matriarch_server_flags: "{{ ['--group', matriarch_group | string,
  '--pg-listen', '0.0.0.0:%s' % matriarch_postgresql_port,
  '--pg-bin', matriarch_postgresql_bin_dir, '--data-dir', matriarch_data_dir]
  + ([] if matriarch_proxy_port == '' else
  ['--proxy-primary', 'off' if matriarch_proxy_port in [0, '0', 'off'] else '0.0.0.0:%s' % matriarch_proxy_port])
  + (['--no-citus'] if matriarch_citus_source == 'none' else []) }}"

# The settings that are merged into the configuration file that bootstrap or join wrote.
matriarch_config_wanted: "{{ {'node': {'tags': matriarch_tags}}
  | combine({'node': {'zone': matriarch_zone}} if matriarch_zone or not matriarch_phase else {}, recursive=true)
  | combine(matriarch_config, recursive=true) }}"

# Matches the distributions' PostgreSQL units: postgresql.service, postgresql@17-main.service, postgresql-17.service.
matriarch_distribution_units: ^postgresql(@.+|-[0-9]+)?\.service$

# The arguments of takeover check and takeover prepare. Everything else comes from Patroni's configuration.
matriarch_takeover_args: "{{ [matriarch_patroni_config, '--listen', '0.0.0.0:%s' % matriarch_peer_port,
  '--advertise', ('[%s]:%s' if ':' in matriarch_address else '%s:%s') % (matriarch_address, matriarch_peer_port),
  '--state-dir', matriarch_state_dir] + (['--zone', matriarch_zone] if matriarch_zone | length > 0 else [])
  + matriarch_takeover_flags }}"
matriarch_prepare_command: "{{ ['matriarch', '--config', matriarch_config_file, 'takeover', 'prepare']
  + ['--expect-digest', matriarch_digest_file] + matriarch_takeover_args }}"

# A host is prepared only with the configuration that was checked. A run that only checks binds later runs.
matriarch_reviewed_digest_file: /var/lib/matriarch-takeover.digest
matriarch_digest_file: "{{ matriarch_reviewed_digest_file
  if matriarch_takeover_check_only | bool or matriarch_reviewed_digest.stat.exists
  else '/run/matriarch-takeover.digest' }}"

# The hosts that can run the commands of a takeover: first the prepared hosts, and then the coordinator's hosts.
matriarch_takeover_candidates: "{{ (matriarch_database_hosts | map('extract', hostvars) | selectattr('matriarch_member')
  | map(attribute='inventory_hostname') | list)
  + (matriarch_database_hosts | map('extract', hostvars) | selectattr('matriarch_is_coordinator')
  | map(attribute='inventory_hostname') | list) }}"
matriarch_database_hosts: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('matriarch_server')
  | map(attribute='inventory_hostname') | list }}"

# The name, the address, the site and the ports of each proxy that a gateway could use.
matriarch_proxies: "{{ lookup('ansible.builtin.template', 'proxies.yml.j2') | from_yaml or [] }}"
matriarch_gateway_proxies: "{{ matriarch_proxies | selectattr('site', 'eq', matriarch_gateway_site) | list }}"

matriarch_gateway_ca_file: /etc/matriarch-gateway-ca.crt
# The CAs according to each node that has answered. An empty answer means that the nodes refuse a gateway with --ca.
matriarch_gateway_ca_answers: "{{ matriarch_gateway_ca_reads.results | default([]) | selectattr('rc', 'defined')
  | selectattr('rc', 'eq', 0) | map(attribute='stdout') | list }}"
matriarch_gateway_is_refused: "{{ matriarch_gateway_ca_answers | unique | list == [''] }}"
matriarch_gateway_wants_ca: "{{ matriarch_gateway_ca_search.rc != 1 if matriarch_gateway_verifies == 'auto'
  else matriarch_gateway_verifies | bool }}"
# Only a new gateway does without --ca by itself.
matriarch_gateway_has_ca: "{{ matriarch_gateway_wants_ca | bool and not (matriarch_gateway_is_refused | bool
  and matriarch_gateway_verifies == 'auto' and matriarch_gateway_ca_search.rc == 2) }}"
matriarch_gateway_args: "{{ (['--ca', matriarch_gateway_ca_file] if matriarch_gateway_has_ca | bool else [])
  + ['--port'] | product(matriarch_gateway_ports) | flatten + matriarch_gateway_nodes }}"

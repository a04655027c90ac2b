---
# The flags of bootstrap and join that describe this host.
matriarch_host_flags: "{{ ['--name', inventory_hostname,
  '--listen', '0.0.0.0:%s' % matriarch_peer_port,
  '--advertise', ('[%s]:%s' if ':' in matriarch_address else '%s:%s') % (matriarch_address, matriarch_peer_port),
  '--api', '0.0.0.0:%s' % matriarch_api_port, '--state-dir', matriarch_state_dir]
  + (['--zone', matriarch_zone] if matriarch_zone | length > 0 else [])
  + (matriarch_server_flags if matriarch_server else ['--arbiter']) }}"
matriarch_server_flags: "{{ ['--group', matriarch_group | string,
  '--pg-listen', '0.0.0.0:%s' % matriarch_postgresql_port,
  '--pg-bin', matriarch_postgresql_bin_dir, '--data-dir', matriarch_data_dir]
  + (['--no-citus'] if matriarch_citus_source == 'none' else []) }}"

# The settings that are merged into the configuration file that bootstrap or join wrote.
matriarch_config_wanted: "{{ {'node': {'zone': matriarch_zone, 'tags': matriarch_tags}}
  | combine(matriarch_config, recursive=true) }}"

# Matches the distributions' PostgreSQL units: postgresql.service, postgresql@17-main.service, postgresql-17.service.
matriarch_distribution_units: ^postgresql(@.+|-[0-9]+)?\.service$

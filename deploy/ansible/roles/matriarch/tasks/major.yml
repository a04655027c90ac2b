---
- name: Install the new version beside the old one
  ansible.builtin.include_tasks: postgresql.yml
  when: matriarch_server

# An arbiter does not have the admin role, so the command runs on a database node.
- name: Upgrade the cluster, and wait for the standbys
  ansible.builtin.command:
    argv: "{{ ['matriarch', '--config', matriarch_config_file, 'upgrade', 'postgres', '--yes',
      '--to', matriarch_postgresql_version | string] + matriarch_upgrade_flags.split() }}"
  register: matriarch_major_upgrade
  changed_when: "'--dry-run' not in matriarch_upgrade_flags"
  run_once: true
  delegate_to: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('matriarch_server')
    | map(attribute='inventory_hostname') | first }}"

- name: Show the result
  ansible.builtin.debug:
    msg: "{{ matriarch_major_upgrade.stderr_lines + matriarch_major_upgrade.stdout_lines }}"
  run_once: true
  when: not ansible_check_mode

# The agents already run the new programs. Without this change, they could not start once the old ones are removed.
- name: Name the new programs in the configuration
  ansible.builtin.replace:
    path: "{{ matriarch_config_file }}"
    regexp: "^( +bin_dir:) .*$"
    replace: '\1 {{ matriarch_postgresql_bin_dir }}'
    validate: matriarch config validate %s
  when: matriarch_server and matriarch_major_upgrade is changed

---
- name: Install PostgreSQL
  ansible.builtin.include_tasks: "packages-{{ ansible_facts.os_family }}.yml"
  when: matriarch_postgresql_source != 'installed' or matriarch_citus_source == 'citus'

- name: Find the postgres executable
  ansible.builtin.stat:
    path: "{{ matriarch_postgresql_bin_dir }}/postgres"
  register: matriarch_postgres_program

- name: Check that PostgreSQL is installed
  ansible.builtin.assert:
    that: matriarch_postgres_program.stat.exists
    fail_msg: "{{ matriarch_postgresql_bin_dir }}/postgres does not exist. Set matriarch_postgresql_version,
      matriarch_postgresql_source or matriarch_postgresql_bin_dir."
    quiet: true
  when: not ansible_check_mode

# Matriarch starts PostgreSQL itself. A server that the distribution's units start would occupy the port.
- name: Find the distribution's PostgreSQL units
  ansible.builtin.service_facts:
  no_log: true # The output is long.

- name: Stop the distribution's PostgreSQL
  ansible.builtin.systemd:
    name: "{{ item }}"
    state: stopped
  loop: "{{ ansible_facts.services.values() | selectattr('state', 'eq', 'running')
    | map(attribute='name') | select('match', matriarch_distribution_units) | list }}"

- name: Disable the distribution's PostgreSQL
  ansible.builtin.systemd:
    name: "{{ item }}"
    enabled: false
  loop: "{{ ansible_facts.services.values() | selectattr('status', 'defined') | selectattr('status', 'eq', 'enabled')
    | map(attribute='name') | select('match', matriarch_distribution_units) | list }}"

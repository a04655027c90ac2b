---
- name: Install the newest minor version
  ansible.builtin.include_tasks: "packages-{{ ansible_facts.os_family }}.yml"
  vars:
    matriarch_packages_state: latest

# A server whose program was replaced runs on with the old one, which has no name any more. A library of Citus is loaded the same way.
- name: Check whether the server runs what is installed
  ansible.builtin.shell: |
    set -eu
    pid=$(head -1 '{{ matriarch_data_dir }}/postmaster.pid')
    if grep -q -e '/postgres (deleted)$' -e '/citus[a-z_]*[.]so (deleted)$' "/proc/$pid/maps"; then echo old; else echo current; fi
  register: matriarch_running
  changed_when: false
  check_mode: false

- name: Restart it
  when: matriarch_running.stdout == 'old' or matriarch_force_restart | default(false)
  block:
    - name: Begin from a healthy cluster
      ansible.builtin.include_tasks: healthy.yml

    - name: Hand over
      ansible.builtin.command:
        argv: [matriarch, --config, "{{ matriarch_config_file }}", switchover, --group, "{{ matriarch_group }}", --yes]
      changed_when: true
      when: inventory_hostname in ((matriarch_formation.stdout | from_json).groups | map(attribute='primary') | list)

    - name: Wait for the former primary to follow
      ansible.builtin.include_tasks: healthy.yml

    - name: Restart the standby
      ansible.builtin.command:
        argv: [matriarch, --config, "{{ matriarch_config_file }}", restart, --node, "{{ inventory_hostname }}", --yes]
      changed_when: true

    - name: Wait until the cluster is healthy again
      ansible.builtin.include_tasks: healthy.yml

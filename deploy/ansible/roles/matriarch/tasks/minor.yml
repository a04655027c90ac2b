---
- name: Install the latest minor version
  ansible.builtin.include_tasks: "packages-{{ ansible_facts.os_family }}.yml"
  vars:
    matriarch_packages_state: latest

# A running server keeps using the old executable and the old Citus library. /proc shows these files as deleted.
- name: Check whether PostgreSQL runs the installed version
  ansible.builtin.shell: |
    set -eu
    pid=$(head -1 '{{ matriarch_data_dir }}/postmaster.pid')
    if grep -q -e '/postgres (deleted)$' -e '/citus[a-z_]*[.]so (deleted)$' "/proc/$pid/maps"; then
      echo old
    else
      echo current
    fi
  register: matriarch_running
  changed_when: false
  check_mode: false

- name: Restart PostgreSQL
  when: matriarch_running.stdout == 'old' or matriarch_force_restart | default(false)
  block:
    - name: Check that the cluster is healthy
      ansible.builtin.include_tasks: healthy.yml

    - name: Switch over if this node is a primary
      ansible.builtin.command:
        argv: [matriarch, --config, "{{ matriarch_config_file }}", switchover, --group, "{{ matriarch_group }}", --yes]
      changed_when: true
      when: matriarch_name in ((matriarch_cluster_status.stdout | from_json).groups | map(attribute='primary')
        | list)

    - name: Wait until the former primary is a healthy standby
      ansible.builtin.include_tasks: healthy.yml

    - name: Restart the standby
      ansible.builtin.command:
        argv: [matriarch, --config, "{{ matriarch_config_file }}", restart, --node, "{{ matriarch_name }}", --yes]
      changed_when: true

    - name: Wait until the cluster is healthy again
      ansible.builtin.include_tasks: healthy.yml

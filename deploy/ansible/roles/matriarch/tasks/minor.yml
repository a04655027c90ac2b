---
- name: Install the latest minor version
  ansible.builtin.include_tasks: "packages-{{ ansible_facts.os_family }}.yml"
  vars:
    matriarch_packages_state: latest

- name: Read the postmaster's PID
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, status, "{{ matriarch_name }}"]
  register: matriarch_node_status
  changed_when: false
  check_mode: false

# A running server keeps using the old executable and the old Citus library. /proc shows these files as deleted.
- name: Check whether PostgreSQL runs the installed version
  ansible.builtin.command:
    argv: [grep, -q, -e, "/postgres (deleted)$", -e, "/citus[a-z_]*[.]so (deleted)$",
           "/proc/{{ (matriarch_node_status.stdout | from_json).self.postmaster | int }}/maps"]
  register: matriarch_old_files
  failed_when: matriarch_old_files.rc > 1
  changed_when: false
  check_mode: false

- name: Restart PostgreSQL
  when: matriarch_old_files.rc == 0 or matriarch_force_restart | default(false)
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

---
- name: Save a snapshot on one member
  when: inventory_hostname == (ansible_play_hosts | map('extract', hostvars) | selectattr('matriarch_member')
    | selectattr('matriarch_server')
    | map(attribute='inventory_hostname') | first)
  vars:
    matriarch_backup_file: "{{ matriarch_cluster }}-{{ ansible_facts.date_time.iso8601_basic_short }}.snapshot"
    matriarch_remote_snapshot: "{{ matriarch_state_dir }}/secrets/{{ matriarch_backup_file }}"
  block:
    - name: Save the cluster state
      ansible.builtin.command:
        argv: [matriarch, --config, "{{ matriarch_config_file }}", snapshot, save, "{{ matriarch_remote_snapshot }}"]
        creates: "{{ matriarch_remote_snapshot }}"

    - name: Create the backup directory on the control node
      ansible.builtin.file:
        path: "{{ matriarch_backup_dir }}"
        state: directory
        mode: "0700"
      delegate_to: localhost
      become: false

    - name: Fetch the snapshot
      ansible.builtin.fetch:
        src: "{{ matriarch_remote_snapshot }}"
        dest: "{{ matriarch_backup_dir }}/"
        flat: true
      no_log: true

    - name: Restrict the file's permissions
      ansible.builtin.file:
        path: "{{ matriarch_backup_dir }}/{{ matriarch_backup_file }}"
        mode: "0600"
      delegate_to: localhost
      become: false

  always:
    - name: Remove the snapshot from the host
      ansible.builtin.file:
        path: "{{ matriarch_remote_snapshot }}"
        state: absent

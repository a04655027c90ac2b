---
- name: Restore the snapshot
  vars:
    matriarch_remote_snapshot: "{{ matriarch_state_dir }}/secrets/restore.snapshot"
  block:
    - name: Copy the snapshot to the host
      ansible.builtin.copy:
        src: "{{ matriarch_backup }}"
        dest: "{{ matriarch_remote_snapshot }}"
        owner: root
        group: root
        mode: "0600"
      no_log: true

    - name: Restore the cluster state
      ansible.builtin.command:
        argv: [matriarch, --config, "{{ matriarch_config_file }}", snapshot, restore,
               --confirm, "{{ matriarch_name }}", "{{ matriarch_remote_snapshot }}"]
      changed_when: true
  always:
    - name: Remove the snapshot from the host
      ansible.builtin.file:
        path: "{{ matriarch_remote_snapshot }}"
        state: absent

- name: Start the first node
  ansible.builtin.systemd:
    name: matriarch.service
    state: started

- name: Create a join token
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, token, create, --ttl, 15m]
  register: matriarch_token
  until: matriarch_token.rc == 0
  retries: 20
  delay: 2
  changed_when: true
  no_log: true

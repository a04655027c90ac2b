---
- name: Save it on one member
  when: inventory_hostname == (ansible_play_hosts | map('extract', hostvars) | selectattr('matriarch_member') | selectattr('matriarch_server')
    | map(attribute='inventory_hostname') | first)
  vars:
    matriarch_backup_file: "{{ matriarch_cluster }}-{{ ansible_facts.date_time.iso8601_basic_short }}.snapshot"
    matriarch_backup_there: "{{ matriarch_state_dir }}/secrets/{{ matriarch_backup_file }}"
  block:
    - name: Save the control plane
      ansible.builtin.command:
        argv: [matriarch, --config, "{{ matriarch_config_file }}", snapshot, save, "{{ matriarch_backup_there }}"]
        creates: "{{ matriarch_backup_there }}"

    - name: Make the folder for it
      ansible.builtin.file:
        path: "{{ matriarch_backup_dir }}"
        state: directory
        mode: "0700"
      delegate_to: localhost
      become: false

    - name: Fetch it
      ansible.builtin.fetch:
        src: "{{ matriarch_backup_there }}"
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
    - name: Leave no copy on the host
      ansible.builtin.file:
        path: "{{ matriarch_backup_there }}"
        state: absent

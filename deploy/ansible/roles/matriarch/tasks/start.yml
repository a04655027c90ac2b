---
- name: Enable and start Matriarch
  ansible.builtin.systemd:
    name: matriarch.service
    enabled: true
    state: started
  when: matriarch_member or not ansible_check_mode

- name: Wait until this node is ready
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, status, "{{ matriarch_name }}"]
  register: matriarch_status
  until:
    - matriarch_status.rc == 0
    - (matriarch_status.stdout | from_json).member.state in ['running', 'streaming', 'in archive recovery', 'replaying']
    - not matriarch_server or (matriarch_status.stdout | from_json).self.postgres.phase | default('') == 'open'
  retries: "{{ (matriarch_wait / 3) | int }}"
  delay: 3
  changed_when: false
  check_mode: false
  when: matriarch_member or not ansible_check_mode

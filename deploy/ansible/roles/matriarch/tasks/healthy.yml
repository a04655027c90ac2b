---
- name: Wait until the cluster is healthy
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, status]
  register: matriarch_formation
  until:
    - matriarch_formation.rc == 0
    - (matriarch_formation.stdout | from_json).healthy
  retries: "{{ (matriarch_wait / 2) | int }}"
  delay: 2
  changed_when: false
  check_mode: false

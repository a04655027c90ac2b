---
- name: Wait until the cluster is healthy
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, status]
  register: matriarch_cluster_status
  until:
    - matriarch_cluster_status.rc == 0
    - (matriarch_cluster_status.stdout | from_json).healthy
  retries: "{{ (matriarch_wait / 2) | int }}"
  delay: 2
  changed_when: false
  check_mode: false

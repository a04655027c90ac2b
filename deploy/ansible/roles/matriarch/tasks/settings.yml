---
- name: Read the cluster's settings
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, config, show]
  register: matriarch_current_settings
  changed_when: false
  check_mode: false
  when: matriarch_cluster_settings | length > 0

- name: Change a setting
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", config, set, "{{ item.key }}={{ item.value }}"]
  loop: "{{ matriarch_cluster_settings | dict2items }}"
  changed_when: true
  when: (matriarch_current_settings.stdout | from_json).cluster[item.key] | default('') != item.value | string

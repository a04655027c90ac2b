---
- name: Read the configuration
  ansible.builtin.slurp:
    src: "{{ matriarch_config_file }}"
  register: matriarch_current_config
  failed_when: false
  check_mode: false
  no_log: true # The file may contain secrets.

- name: Write the configuration
  ansible.builtin.copy:
    content: "# Ansible merges its variables into this file. Change the keys that it manages in those variables.\n\
      {{ matriarch_current_config.content | b64decode | from_yaml | combine(matriarch_config_wanted, recursive=true)
      | to_nice_yaml(indent=2) }}"
    dest: "{{ matriarch_config_file }}"
    owner: root
    group: root
    mode: "0600"
    validate: matriarch config validate %s
  register: matriarch_config_written
  diff: false
  when:
    - matriarch_current_config.content is defined and (matriarch_member or not ansible_check_mode)
    # A file that was translated from Patroni's changes only if the inventory sets one of its keys.
    - not matriarch_phase or [matriarch_config, matriarch_tags, matriarch_zone] | select | list | length > 0

# If the node was already running, its agent must restart. site.yml restarts the agents one at a time.
- name: Record whether the agent needs a restart
  ansible.builtin.set_fact:
    matriarch_needs_restart:
      "{{ matriarch_member and (matriarch_config_written is changed or matriarch_unit_drop_in_file is changed) }}"

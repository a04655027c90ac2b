---
# An arbiter does not have the admin role, so the command runs on a database node.
- name: Take the steps that the installed packages allow
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, upgrade, citus, --yes]
  register: matriarch_citus_upgrade
  changed_when: matriarch_citus_upgrade.rc == 0 and (matriarch_citus_upgrade.stdout | from_json).steps | length > 0
  run_once: true
  delegate_to: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('matriarch_server')
    | map(attribute='inventory_hostname') | first }}"

- name: Install the new package
  ansible.builtin.include_tasks: "packages-{{ ansible_facts.os_family }}.yml"
  vars:
    matriarch_packages_replace: true
  when: matriarch_name in (matriarch_citus_upgrade.stdout | from_json).next_hosts

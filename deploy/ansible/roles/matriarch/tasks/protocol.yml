---
- name: Read the nodes' protocol versions
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", --output, json, upgrade, status]
  register: matriarch_protocols
  changed_when: false
  check_mode: false

# The number is fsm.OldestProtocol. The new agent would refuse to run beside an older node.
- name: Refuse to skip a release
  ansible.builtin.assert:
    that: (matriarch_protocols.stdout | from_json).common_protocol >= 3
    fail_msg: A node is older than the previous release. See 'Skip releases' in docs/guide/upgrades.md.
    quiet: true

---
- name: Check that the role installs Citus
  ansible.builtin.assert:
    that: matriarch_citus_source == 'citus'
    fail_msg: "matriarch_citus_source is {{ matriarch_citus_source }}. Install the packages yourself, in the order that
      'matriarch upgrade citus' names the hosts."
    quiet: true

# Three sets of hosts can need the package, and the last round restarts the third set.
- name: Take the next steps, and install the package where it is needed next
  ansible.builtin.include_tasks: citus-round.yml
  loop: [1, 2, 3, 4]
  loop_control:
    loop_var: matriarch_round
  when: not ansible_check_mode

- name: Check that the upgrade is finished
  ansible.builtin.assert:
    that:
      - (matriarch_citus_upgrade.stdout | from_json).finished
      - (matriarch_citus_upgrade.stdout | from_json).version.startswith(matriarch_citus_version ~ '-')
    fail_msg: "Citus is not at version {{ matriarch_citus_version }} everywhere: {{ matriarch_citus_upgrade.stdout }}"
    quiet: true
  when: not ansible_check_mode

- name: Wait until the cluster is healthy again
  ansible.builtin.include_tasks: healthy.yml

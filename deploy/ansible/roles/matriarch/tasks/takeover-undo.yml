---
- name: Check the host
  ansible.builtin.import_tasks: check.yml

- name: Read the state of the takeover
  ansible.builtin.import_tasks: takeover-state.yml

- name: Choose the host that runs the command
  ansible.builtin.set_fact:
    matriarch_seed: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('matriarch_member')
      | selectattr('matriarch_phase') | map(attribute='inventory_hostname') | first | default('') }}"

- name: Check that there is a takeover
  ansible.builtin.assert:
    that: matriarch_seed | length > 0
    fail_msg: No reachable host was prepared for a takeover.
    quiet: true

- name: Start the nodes that an interrupted takeover has not started
  ansible.builtin.systemd:
    name: matriarch.service
    state: started
  when: matriarch_member and matriarch_phase in ['', 'standing_by']

- name: Undo the takeover
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", takeover, undo,
           "{{ '--dry-run' if ansible_check_mode else '--yes' }}"]
  register: matriarch_undo
  check_mode: false
  changed_when: ansible_play_hosts | map('extract', hostvars, 'matriarch_phase') | difference(['', 'returned'])
    | length > 0
  when: inventory_hostname == matriarch_seed

- name: Show the warnings and the next steps
  ansible.builtin.debug:
    msg: "{{ matriarch_undo.stderr_lines + matriarch_undo.stdout_lines }}"
  when: inventory_hostname == matriarch_seed

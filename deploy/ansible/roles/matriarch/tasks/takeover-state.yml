---
- name: Read this host's record of a takeover from Patroni
  ansible.builtin.slurp:
    src: "{{ matriarch_state_dir }}/takeover.json"
  register: matriarch_takeover_file
  failed_when: false
  check_mode: false
  no_log: true # The record may contain Patroni's passwords.

# The phase is empty on a host that did not come from Patroni.
- name: Record this host's phase of the takeover
  ansible.builtin.set_fact:
    matriarch_phase: "{{ (matriarch_takeover_file.content | b64decode | from_json).phase
      if matriarch_takeover_file.content is defined else '' }}"

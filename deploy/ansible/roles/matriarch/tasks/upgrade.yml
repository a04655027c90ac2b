---
- name: Replace the program
  ansible.builtin.include_tasks: program.yml
  vars:
    matriarch_replace: true

# Not whether the file was just replaced: a run that was broken off between file and restart is to be finished.
- name: Compare the program on disk with the running one
  ansible.builtin.shell: |
    set -eu
    pid=$(systemctl show -p MainPID --value matriarch.service)
    if cmp -s /usr/bin/matriarch "/proc/$pid/exe"; then echo same; else echo other; fi
  register: matriarch_versions
  changed_when: false
  check_mode: false

- name: Restart the agent under the new program
  ansible.builtin.include_tasks: restart.yml
  when: matriarch_versions.stdout == 'other'

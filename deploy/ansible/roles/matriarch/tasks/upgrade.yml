---
- name: Install the new version
  ansible.builtin.include_tasks: program.yml
  vars:
    matriarch_replace: true

# Comparing the files also completes an earlier run that was interrupted after the installation and before the restart.
- name: Compare the installed binary with the running binary
  ansible.builtin.shell: |
    set -eu
    pid=$(systemctl show -p MainPID --value matriarch.service)
    if cmp -s /usr/bin/matriarch "/proc/$pid/exe"; then echo same; else echo other; fi
  register: matriarch_versions
  changed_when: false
  check_mode: false

- name: Restart the agent with the new binary
  ansible.builtin.include_tasks: restart.yml
  when: matriarch_versions.stdout == 'other'

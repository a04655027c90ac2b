---
# Stops the cluster and removes Matriarch from the hosts. Data directories, configuration files and secrets are kept.
- name: Ask for confirmation
  hosts: matriarch:matriarch_gateways
  become: true
  any_errors_fatal: true
  vars_prompt:
    - name: matriarch_confirm
      prompt: "This stops PostgreSQL on ALL hosts of this inventory and leaves it unmanaged.
        Type 'uninstall' to continue"
      private: false
  tasks:
    - name: Check the confirmation
      ansible.builtin.assert:
        that: matriarch_confirm == 'uninstall'
        fail_msg: "Nothing was changed: type 'uninstall' to continue."
        quiet: true

    - name: Check the host
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: check

- name: Remove Matriarch
  hosts: matriarch:matriarch_gateways
  become: true
  gather_facts: false
  tasks:
    - name: Remove Matriarch
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: uninstall

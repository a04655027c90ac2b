---
# Ends the cluster and removes Matriarch from the hosts. Data directories, configuration and secrets stay where they are.
- name: Ask once more
  hosts: matriarch
  become: true
  any_errors_fatal: true
  vars_prompt:
    - name: matriarch_confirm
      prompt: "PostgreSQL stops on ALL hosts of this inventory and is no longer managed. Type 'uninstall' to go on"
      private: false
  tasks:
    - name: Check the confirmation
      ansible.builtin.assert:
        that: matriarch_confirm == 'uninstall'
        fail_msg: "Nothing was changed: type 'uninstall' to go on."
        quiet: true

    - name: Check the host
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: check

- name: Remove Matriarch
  hosts: matriarch
  become: true
  gather_facts: false
  tasks:
    - name: Remove Matriarch
      ansible.builtin.include_role:
        name: matriarch
        tasks_from: uninstall

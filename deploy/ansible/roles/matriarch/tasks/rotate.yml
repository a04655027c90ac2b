---
- name: Run the rotation on one member
  when: inventory_hostname == (ansible_play_hosts | map('extract', hostvars) | selectattr('matriarch_member')
    | selectattr('matriarch_server')
    | map(attribute='inventory_hostname') | first)
  block:
    - name: Check that the cluster is healthy
      ansible.builtin.include_tasks: healthy.yml

    - name: Renew the certificates of all nodes
      ansible.builtin.command:
        argv: [matriarch, --config, "{{ matriarch_config_file }}", certificates, renew]
      changed_when: true
      when: not matriarch_rotate_ca | default(false) | bool

    - name: Replace the CA in the running cluster
      ansible.builtin.command:
        argv: [matriarch, --config, "{{ matriarch_config_file }}", ca, rotate, --keep-users, --yes]
      changed_when: true
      when: matriarch_rotate_ca | default(false) | bool

    - name: Wait until the cluster is healthy again
      ansible.builtin.include_tasks: healthy.yml

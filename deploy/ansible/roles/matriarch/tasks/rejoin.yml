---
- name: Join the restored cluster
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", join, --token-file, "-"]
    stdin: "{{ (hostvars[matriarch_restored].matriarch_token.stdout | from_json).token }}"
  no_log: true
  changed_when: true
  when: inventory_hostname != matriarch_restored

- name: Start Matriarch
  ansible.builtin.systemd:
    name: matriarch.service
    state: started

- name: Wait until the cluster is healthy
  ansible.builtin.include_tasks: healthy.yml

- name: Revoke the join token
  ansible.builtin.command:
    argv: [matriarch, --config, "{{ matriarch_config_file }}", token, revoke,
           "{{ (matriarch_token.stdout | from_json).id }}"]
  changed_when: true
  when: inventory_hostname == matriarch_restored

---
- name: Apply the kernel settings
  ansible.builtin.command: sysctl -p /etc/sysctl.d/60-matriarch.conf
  changed_when: true
  when: ansible_facts.virtualization_type not in ['systemd-nspawn', 'container', 'docker', 'podman', 'lxc',
    'containerd']

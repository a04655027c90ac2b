---
- name: Check whether the gateway's systemd unit is installed
  ansible.builtin.stat:
    path: /etc/systemd/system/matriarch-gateway.service
    get_checksum: false
  register: matriarch_installed_gateway_unit

# A package stops the gateway itself when it is removed.
- name: Stop and disable the gateway
  ansible.builtin.systemd:
    name: matriarch-gateway.service
    state: stopped
    enabled: false
  when: matriarch_installed_gateway_unit.stat.exists

- name: Check whether the systemd unit is installed
  ansible.builtin.stat:
    path: /etc/systemd/system/matriarch.service
    get_checksum: false
  register: matriarch_installed_unit

- name: Stop and disable Matriarch
  ansible.builtin.systemd:
    name: matriarch.service
    state: stopped
    enabled: false
  when: matriarch_installed_unit.stat.exists or matriarch_package | length > 0

- name: Remove the package (deb)
  ansible.builtin.apt:
    name: matriarch
    state: absent
  when: matriarch_package | length > 0 and ansible_facts.os_family == 'Debian'

- name: Remove the package (rpm)
  ansible.builtin.dnf:
    name: matriarch
    state: absent
  when: matriarch_package | length > 0 and ansible_facts.os_family == 'RedHat'

- name: Remove the binary, the systemd units and the kernel settings
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop:
    - /etc/systemd/system/matriarch.service.d
    - /etc/systemd/system/matriarch.service
    - /etc/systemd/system/matriarch-gateway.service
    - /usr/bin/matriarch
    - /etc/sysctl.d/60-matriarch.conf
    - /etc/postgresql-common/createcluster.d/matriarch.conf

- name: Reload systemd
  ansible.builtin.systemd:
    daemon_reload: true

- name: Report the files that were kept
  ansible.builtin.debug:
    msg: "{{ matriarch_data_dir }}, {{ matriarch_state_dir }} and {{ matriarch_config_file }} were not removed."
  when: "'matriarch' in group_names"

---
# An installed version is not replaced here unless upgrade-matriarch.yml requests it, one node at a time.
- name: Check whether Matriarch is installed
  ansible.builtin.stat:
    path: /usr/bin/matriarch
    get_checksum: false
  register: matriarch_program

- name: Install the package
  when:
    - matriarch_package | length > 0
    - not matriarch_program.stat.exists or matriarch_replace | default(false)
  block:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ matriarch_package }}"
        dest: "/var/cache/{{ matriarch_package | basename }}"
        owner: root
        group: root
        mode: "0644"

    # In check mode, the package has not been copied.
    - name: Install the deb package
      ansible.builtin.apt:
        deb: "/var/cache/{{ matriarch_package | basename }}"
      when: ansible_facts.os_family == 'Debian' and not ansible_check_mode

    - name: Install the rpm package
      ansible.builtin.dnf:
        name: "/var/cache/{{ matriarch_package | basename }}"
        state: present
        disable_gpg_check: true
      when: ansible_facts.os_family == 'RedHat' and not ansible_check_mode

- name: Install the binary
  ansible.builtin.copy:
    src: "{{ matriarch_binary }}"
    dest: /usr/bin/matriarch
    owner: root
    group: root
    mode: "0755"
    # A binary that does not run on this host must not replace a working binary.
    validate: sh -c 'chmod u+x "$0" && exec "$0" version' %s
  when:
    - matriarch_package | length == 0
    - not matriarch_program.stat.exists or matriarch_replace | default(false)

- name: Create the account of the proxy process
  ansible.builtin.user:
    name: matriarch-proxy
    system: true
    create_home: false
    home: /
    shell: /usr/sbin/nologin
  when: matriarch_package | length == 0

- name: Install the systemd unit
  ansible.builtin.copy:
    src: "{{ matriarch_unit }}"
    dest: /etc/systemd/system/matriarch.service
    owner: root
    group: root
    mode: "0644"
  register: matriarch_unit_file
  when:
    - matriarch_package | length == 0
    - not matriarch_program.stat.exists or matriarch_replace | default(false)

- name: Install the gateway's systemd unit
  ansible.builtin.copy:
    src: "{{ matriarch_gateway_unit }}"
    dest: /etc/systemd/system/matriarch-gateway.service
    owner: root
    group: root
    mode: "0644"
  register: matriarch_gateway_unit_file
  when: matriarch_package | length == 0 and 'matriarch_gateways' in group_names

- name: Create the unit's drop-in directory
  ansible.builtin.file:
    path: /etc/systemd/system/matriarch.service.d
    state: directory
    owner: root
    group: root
    mode: "0755"
  when: matriarch_unit_drop_in | length > 0

- name: Write the unit's drop-in
  ansible.builtin.copy:
    content: "{{ matriarch_unit_drop_in }}\n"
    dest: /etc/systemd/system/matriarch.service.d/ansible.conf
    owner: root
    group: root
    mode: "0644"
  register: matriarch_unit_drop_in_file
  when: matriarch_unit_drop_in | length > 0

- name: Reload systemd
  ansible.builtin.systemd:
    daemon_reload: true
  when: (matriarch_unit_file is changed or matriarch_gateway_unit_file is changed
    or matriarch_unit_drop_in_file is changed) and not ansible_check_mode

---
# A host that came from Patroni keeps its PostgreSQL packages and units.
- name: Prepare PostgreSQL
  ansible.builtin.include_tasks: postgresql.yml
  when: matriarch_server and not matriarch_phase

- name: Install Matriarch
  ansible.builtin.include_tasks: program.yml

- name: Write the kernel settings
  ansible.builtin.template:
    src: sysctl.conf.j2
    dest: /etc/sysctl.d/60-matriarch.conf
    owner: root
    group: root
    mode: "0644"
  when: matriarch_server and matriarch_sysctl | length > 0
  notify: Apply the kernel settings

---
# By default, Debian's package creates and starts a database cluster. This must be disabled before the installation.
- name: Create the configuration directory of postgresql-common
  ansible.builtin.file:
    path: /etc/postgresql-common/createcluster.d
    state: directory
    owner: root
    group: root
    mode: "0755"

- name: Prevent the package from creating a database cluster
  ansible.builtin.copy:
    content: "create_main_cluster = false\n"
    dest: /etc/postgresql-common/createcluster.d/matriarch.conf
    owner: root
    group: root
    mode: "0644"

- name: Add the repositories
  when: matriarch_postgresql_source == 'pgdg' or matriarch_citus_source == 'citus'
  vars:
    matriarch_apt_repositories: "{{ [{'name': 'pgdg', 'wanted': matriarch_postgresql_source == 'pgdg',
      'key': matriarch_pgdg_apt_key, 'url': matriarch_pgdg_apt_url,
      'suite': ansible_facts.distribution_release + '-pgdg'},
      {'name': 'citus', 'wanted': matriarch_citus_source == 'citus', 'key': matriarch_citus_apt_key,
      'url': matriarch_citus_apt_url,
      'suite': ansible_facts.distribution_release}] | selectattr('wanted') | list }}"
  block:
    - name: Create the APT keyring directory
      ansible.builtin.file:
        path: /etc/apt/keyrings
        state: directory
        owner: root
        group: root
        mode: "0755"

    - name: Download the repository keys
      ansible.builtin.get_url:
        url: "{{ item.key }}"
        dest: "/etc/apt/keyrings/{{ item.name }}.asc"
        owner: root
        group: root
        mode: "0644"
      loop: "{{ matriarch_apt_repositories }}"
      loop_control:
        label: "{{ item.name }}"

    - name: Add the APT sources
      ansible.builtin.apt_repository:
        repo: "deb [signed-by=/etc/apt/keyrings/{{ item.name }}.asc] {{ item.url }} {{ item.suite }} main"
        filename: "{{ item.name }}"
      loop: "{{ matriarch_apt_repositories }}"
      loop_control:
        label: "{{ item.name }}"

- name: Install the packages
  ansible.builtin.apt:
    name: "{{ ([['postgresql-%s' % matriarch_postgresql_version],
      []][(matriarch_postgresql_source == 'installed') | int])
      + ([[],
      ['postgresql-%s-citus-%s' % (matriarch_postgresql_version,
      matriarch_citus_version)]][(matriarch_citus_source == 'citus') | int]) }}"
    state: "{{ matriarch_packages_state | default('present') }}"
    update_cache: true
    cache_valid_time: "{{ 0 if matriarch_packages_state | default('present') == 'latest' else 3600 }}"
    install_recommends: false
    # Each Citus release conflicts with the others, and only upgrade-citus.yml may replace it.
    fail_on_autoremove: "{{ not matriarch_packages_replace | default(false) }}"
  when: matriarch_postgresql_source != 'installed' or matriarch_citus_source == 'citus'

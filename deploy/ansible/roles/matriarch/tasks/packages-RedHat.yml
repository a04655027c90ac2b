---
- name: Add the PostgreSQL repository
  ansible.builtin.yum_repository:
    name: "pgdg{{ matriarch_postgresql_version }}"
    description: "PostgreSQL {{ matriarch_postgresql_version }}"
    baseurl: "{{ matriarch_pgdg_yum_url }}"
    gpgkey: "{{ matriarch_pgdg_yum_key }}"
    gpgcheck: true
    module_hotfixes: true
  when: matriarch_postgresql_source == 'pgdg'

- name: Add the Citus repository
  ansible.builtin.yum_repository:
    name: citus
    description: Citus
    baseurl: "{{ matriarch_citus_yum_url }}"
    gpgkey: "{{ matriarch_citus_yum_key }}"
    gpgcheck: false
    repo_gpgcheck: true
  when: matriarch_citus_source == 'citus'

- name: Install the packages
  ansible.builtin.dnf:
    name: "{{ ([['postgresql%s-server' % matriarch_postgresql_version,
      'postgresql%s-contrib' % matriarch_postgresql_version],
      []][(matriarch_postgresql_source == 'installed') | int])
      + ([[], ['citus%s_%s' % (matriarch_citus_version | replace('.', ''),
      matriarch_postgresql_version)]][(matriarch_citus_source == 'citus') | int]) }}"
    state: "{{ matriarch_packages_state | default('present') }}"
    allowerasing: "{{ matriarch_packages_replace | default(false) }}" # Each Citus release conflicts with the others.
  when: matriarch_postgresql_source != 'installed' or matriarch_citus_source == 'citus'

# `matriarch bootstrap` (on the first host) or `matriarch join` (on other hosts) writes this node's configuration here.
# For all settings, see /usr/share/doc/matriarch/matriarch.example.yml

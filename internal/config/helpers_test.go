package config

import "matriarch/internal/config/yamlfile"

// Parse reads YAML over the defaults, without completing or validating it. name stands for the file in errors.
func Parse(data []byte, name string) (Config, error) {
	c := Default()
	_, err := yamlfile.Decode(name, data, &c)
	return c, err
}

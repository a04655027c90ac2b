package config

// Parse reads YAML over the defaults, without completing or validating it. name stands for the file in errors.
func Parse(data []byte, name string) (Config, error) {
	c, _, err := parse(data, name)
	return c, err
}

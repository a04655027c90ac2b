package statedir

func (d Dir) loginLinkFile() string { return d.path("page-uses-https") }

// RecordLoginLink records that the node has issued a login link for its web page.
func (d Dir) RecordLoginLink() error { return writeFile(d.loginLinkFile(), nil) }

// HasIssuedLoginLink reports whether RecordLoginLink was ever called.
func (d Dir) HasIssuedLoginLink() bool {
	_, err := readFile(d.loginLinkFile())
	return err == nil
}

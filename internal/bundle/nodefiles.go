package bundle

import (
	"fmt"
	"regexp"
)

// maxNodeFiles is how many files one node may add to a bundle. The limit of an RPC answer bounds their total size.
const maxNodeFiles = 64

// fileName matches a relative path of up to four short, plain names, none of which begins with a dot.
var fileName = regexp.MustCompile(`^\w[\w.-]{0,63}(/\w[\w.-]{0,63}){0,3}$`)

// CheckNodeFiles returns an error unless the files that another node has sent can be stored in that node's directory.
func CheckNodeFiles(files map[string]string) error {
	if len(files) > maxNodeFiles {
		return fmt.Errorf("it sent %d files, and at most %d are allowed", len(files), maxNodeFiles)
	}
	for name := range files {
		if !fileName.MatchString(name) {
			return fmt.Errorf("it sent a file with the invalid name %.80q", name)
		}
	}
	return nil
}

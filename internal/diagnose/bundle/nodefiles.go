package bundle

import (
	"fmt"
	"regexp"
)

// maxNodeFiles is how many files one node may add to a bundle. The size limit of an RPC response bounds their total
// size.
const maxNodeFiles = 64

// validFileName matches a relative path of up to four short components, none of which begins with a dot.
var validFileName = regexp.MustCompile(`^\w[\w.-]{0,63}(/\w[\w.-]{0,63}){0,3}$`)

// CheckNodeFiles validates the files that another node has sent for a support bundle. It returns an error if there are
// too many files, or if a name is not a plain relative path that stays within that node's directory in the archive.
func CheckNodeFiles(files map[string]string) error {
	if len(files) > maxNodeFiles {
		return fmt.Errorf("the node sent %d files, but at most %d are allowed", len(files), maxNodeFiles)
	}
	for name := range files {
		if !validFileName.MatchString(name) {
			return fmt.Errorf("the node sent a file with the invalid name %.80q", name)
		}
	}
	return nil
}

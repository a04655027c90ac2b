package discovery

import (
	"errors"
	"fmt"
	"strings"
)

// Files describes a container's declaration and application password. Kubernetes updates these files in each pod at a
// different time.
type Files struct {
	Digest    string `json:"digest"`
	Obstacle  string `json:"obstacle"`   // why the files are not in effect; empty if they are
	HasFailed bool   `json:"has_failed"` // The obstacle probably needs the operator.
}

// ErrFilesDiffer means that the containers do not all have the same files.
var ErrFilesDiffer = errors.New("some containers still have another declaration or password")

// CheckSameFiles returns an error that wraps ErrFilesDiffer if a container answers with another digest.
func CheckSameFiles(digest string, answers []Answer) error {
	differs := func(a Answer) bool { return a.Err == nil && a.Files.Digest != digest }
	if hosts := listHosts(answers, differs); hosts != nil {
		return fmt.Errorf("%w: %s", ErrFilesDiffer, strings.Join(hosts, ", "))
	}
	return nil
}

// CheckNoRollingUpdate returns an error if a container is about to stop, is missing, or has just replaced another one.
func CheckNoRollingUpdate(answers []Answer) error {
	mayBeReplaced := func(a Answer) bool { return a.IsTerminating || a.Err != nil || a.HasStartedRecently }
	if hosts := listHosts(answers, mayBeReplaced); hosts != nil {
		return fmt.Errorf("some containers are down, starting or stopping: %s", strings.Join(hosts, ", "))
	}
	return nil
}

// CheckFilesApplied returns nil if all containers confirm that the files with this digest are in effect. The result
// isFinal is false if waiting may resolve the error.
func CheckFilesApplied(digest string, answers []Answer) (isFinal bool, err error) {
	if err := CheckSameFiles(digest, answers); err != nil {
		return false, err
	}
	isNamed := map[string]bool{} // Most containers wait for the same thing.
	for _, a := range answers {
		switch {
		case a.Files.HasFailed:
			return true, errors.New(a.Files.Obstacle)
		case a.Err != nil:
			err = errors.Join(err, fmt.Errorf("%s does not answer", a.Host))
		case a.Files.Obstacle != "" && !isNamed[a.Files.Obstacle]:
			isNamed[a.Files.Obstacle] = true
			err = errors.Join(err, fmt.Errorf("%s: %s", a.Host, a.Files.Obstacle))
		}
	}
	return err == nil, err
}

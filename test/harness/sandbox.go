package harness

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
)

// Namespaces returns a command that runs this program again in new network, mount and PID namespaces, which end when
// the program exits. The shell script prepare runs in the namespaces first. A shell is process 1, because it has to
// reap the orphans of daemons.
func Namespaces(prepare string, args ...string) (*exec.Cmd, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("could not find this program's executable: %w", err)
	}
	script := "ip link set lo up && " + prepare + ` && "$0" "$@"; exit $?`
	unshare := []string{"--net", "--pid", "--mount", "--mount-proc", "--fork", "--kill-child"}
	unshare = append(unshare, "bash", "-c", script, self)
	cmd := exec.Command("unshare", append(unshare, args...)...) //nolint:noctx // the caller terminates it
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	return cmd, nil
}

// Switch returns a shell script that creates the network namespaces h1, h2 and so on, and connects the eth0 of each to
// the bridge br0. The caller assigns the addresses.
func Switch(hosts int) string {
	var b strings.Builder
	b.WriteString("ip link add br0 type bridge\nip link set br0 up\n")
	for i := 1; i <= hosts; i++ {
		fmt.Fprintf(&b, "ip netns add h%[1]d\nip -n h%[1]d link set lo up\n"+
			"ip link add sw%[1]d type veth peer name eth0 netns h%[1]d\n"+
			"ip link set sw%[1]d master br0 up\nip -n h%[1]d link set eth0 up\n", i)
	}
	return b.String()
}

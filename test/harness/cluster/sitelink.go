package cluster

import (
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// SiteLink is the network between two sites. It delays every packet, and can drop packets by their port. The test
// itself reaches all hosts directly.
type SiteLink struct {
	t       *testing.T
	hosts   int
	cutPort atomic.Int32
	rate    atomic.Int64 // bytes per second; 0 is unlimited
}

// These are the arguments of SiteLink.Cut.
const (
	NoPort   = 0
	PeerPort = peerPort
	AllPorts = -1
)

// NewSiteLink creates the networks of the sites 1 and 2. The test must run in its own namespaces.
func NewSiteLink(t *testing.T, roundTrip time.Duration) *SiteLink {
	t.Helper()
	l := &SiteLink{t: t}
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Skip("this machine has no TUN device: ", err)
	}
	request, _ := unix.NewIfreq("link0") // The name is short enough.
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	require.NoError(t, unix.IoctlIfreq(fd, unix.TUNSETIFF, request))
	device := os.NewFile(uintptr(fd), "link0")
	t.Cleanup(func() { _ = device.Close() })
	l.run(`mkdir -p /run/netns; mount -t tmpfs tmpfs /run/netns
ip link set link0 mtu 65000 txqueuelen 5000 up; ip route add default dev link0 table 9
for s in 1 2; do
	ip link add site$s address 02:00:00:00:00:0$s type bridge; ip addr add 10.88.$s.254/24 dev site$s
	ip link set site$s mtu 65000 up; ip rule add iif site$s lookup 9
done
echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter; echo 1 >/proc/sys/net/ipv4/ip_forward`)
	raiseSessionPriority(t)
	go l.forward(device, roundTrip/2)
	return l
}

// raiseSessionPriority keeps the link forwarding on a busy machine. The kernel first divides the CPU time between
// sessions ("autogroup" in sched(7)), so all tests' links together would otherwise get as much as one backend.
func raiseSessionPriority(t *testing.T) {
	_, err := unix.Setsid()
	if err == nil {
		err = os.WriteFile("/proc/self/autogroup", []byte("-15"), 0)
	}
	if err != nil {
		t.Log("the link may stall, because its priority could not be raised: ", err)
	}
}

// NewHost creates a host at site 1 or 2.
func (l *SiteLink) NewHost(site int) Host {
	l.hosts++
	h := Host{Name: fmt.Sprint("h", l.hosts), Address: fmt.Sprintf("10.88.%d.%d", site, l.hosts)}
	l.run(fmt.Sprintf(`ip netns add %[1]s; ip link add %[1]s mtu 65000 type veth peer name eth0 mtu 65000 netns %[1]s
ip link set %[1]s master site%[2]d up; ip -n %[1]s link set lo up; ip -n %[1]s link set eth0 up
ip -n %[1]s addr add %[3]s/24 dev eth0; ip -n %[1]s route add default via 10.88.%[2]d.254`, h.Name, site, h.Address))
	return h
}

// Cut makes the link drop the packets of one port, of all ports, or of none.
func (l *SiteLink) Cut(port int32) { l.cutPort.Store(port) }

// Throttle limits the link to a number of bytes per second, in both directions together. 0 removes the limit.
func (l *SiteLink) Throttle(rate int64) { l.rate.Store(rate) }

func (l *SiteLink) run(script string) {
	out, err := exec.Command("bash", "-ec", script).CombinedOutput()
	require.NoError(l.t, err, "%s: %s", script, out)
}

func (l *SiteLink) forward(device *os.File, delay time.Duration) {
	type packet struct {
		due  time.Time
		data []byte
	}
	queue := make(chan packet, 10000)
	defer close(queue)
	go func() {
		for p := range queue {
			<-time.After(time.Until(p.due))
			_, _ = device.Write(p.data)
		}
	}()
	buffer := make([]byte, 1<<16)
	var busyUntil time.Time
	for {
		n, err := device.Read(buffer)
		if err != nil {
			return
		}
		const ipHeaderSize = 20
		from, to := binary.BigEndian.Uint16(buffer[ipHeaderSize:]), binary.BigEndian.Uint16(buffer[ipHeaderSize+2:])
		if cut := l.cutPort.Load(); cut == AllPorts || cut == int32(from) || cut == int32(to) {
			continue
		}
		due := time.Now().Add(delay)
		if rate := l.rate.Load(); rate > 0 {
			const maxBacklog = 300 * time.Millisecond
			backlog := max(time.Until(busyUntil), 0)
			if backlog > maxBacklog && n > 1500 {
				continue
			}
			backlog += time.Duration(int64(n) * int64(time.Second) / rate)
			busyUntil, due = time.Now().Add(backlog), due.Add(backlog)
		}
		queue <- packet{due, slices.Clone(buffer[:n])}
	}
}

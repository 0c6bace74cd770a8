package network

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
)

// Traffic returns the bytes that a guest's tap has carried to and from the guest, or 0 if the tap does not exist.
func Traffic(tap string) (toGuest, fromGuest int64) {
	l, err := netlink.LinkByName(tap)
	if err != nil || l.Attrs().Statistics == nil {
		return 0, 0
	}
	s := l.Attrs().Statistics // the host's view: what it sends, the guest receives
	return int64(s.TxBytes), int64(s.RxBytes)
}

// Bytes holds an interface's byte counters.
type Bytes struct{ Received, Sent int64 }

// AllTraffic returns the counters of all interfaces in one read.
func AllTraffic() (map[string]Bytes, error) {
	text, err := os.ReadFile("/proc/net/dev")
	if err != nil {
		return nil, fmt.Errorf("read network statistics: %w", err)
	}
	return parseTraffic(string(text)), nil
}

// parseTraffic parses /proc/net/dev: two header lines, then a name and 16 counters per line, of which the first and the
// ninth are bytes.
func parseTraffic(text string) map[string]Bytes {
	out := map[string]Bytes{}
	for line := range strings.Lines(text) {
		name, rest, _ := strings.Cut(strings.TrimSpace(line), ":")
		f := strings.Fields(rest)
		if len(f) < 16 {
			continue
		}
		in, err1 := strconv.ParseInt(f[0], 10, 64)
		sent, err2 := strconv.ParseInt(f[8], 10, 64)
		if err1 == nil && err2 == nil {
			out[name] = Bytes{in, sent}
		}
	}
	return out
}

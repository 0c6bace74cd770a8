package network

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
)

// Traffic is how many bytes went over a guest's tap since it was made: to the guest, and from it. 0 if there is no such tap.
func Traffic(tap string) (toGuest, fromGuest int64) {
	l, err := netlink.LinkByName(tap)
	if err != nil || l.Attrs().Statistics == nil {
		return 0, 0
	}
	s := l.Attrs().Statistics // of the host's end: what it sends the guest receives
	return int64(s.TxBytes), int64(s.RxBytes)
}

// Bytes are what an interface has received and sent since it was made.
type Bytes struct{ Received, Sent int64 }

// AllTraffic is that of every interface, in one reading.
func AllTraffic() (map[string]Bytes, error) {
	text, err := os.ReadFile("/proc/net/dev")
	if err != nil {
		return nil, fmt.Errorf("read network statistics: %w", err)
	}
	return parseTraffic(string(text)), nil
}

// parseTraffic reads lines of a name and 16 numbers, of which the first and the ninth are bytes; two lines of headings are none.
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

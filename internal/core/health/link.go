package health

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Bridge is the observed state of a guest bridge.
type Bridge struct {
	// Exists and Up say whether the bridge exists and is administratively up.
	Exists, Up bool
	// NICs are its uplink ports. Guests' ports are not included.
	NICs []NIC
}

// NIC is an uplink port of a bridge.
type NIC struct {
	Name string
	// Forwarding means that the port is up, has a carrier and forwards traffic.
	Forwarding bool
	// State is the kernel's state, such as "lower-layer-down".
	State string
}

// Link tracks the uplink of a guest bridge. It is not safe for concurrent use. Create it with [NewLink].
type Link struct {
	p           Params
	stopwatch   stopwatch
	existed     bool          // a bridge that never existed is a guest's configuration error, not a node fault
	hadNIC      bool          // a bridge that never had a NIC has no link to lose
	changing    bool          // the observations contradict the verdict
	changingFor time.Duration // for how long, without interruption
	verdict     Verdict
}

// NewLink returns a link that counts as up.
func NewLink(p Params) *Link { return &Link{p: p} }

// Evaluate records an observation at now and returns the verdict. It must be called at least once per Tick.
func (l *Link) Evaluate(now time.Time, b Bridge) Verdict {
	d := l.stopwatch.step(now, l.p.Tick)
	l.existed = l.existed || b.Exists
	l.hadNIC = l.hadNIC || len(b.NICs) > 0
	reason := l.fault(b)
	switch {
	case (reason != "") == l.verdict.Lost:
		l.changing = false
	case !l.changing:
		l.changing, l.changingFor = true, 0
	default:
		l.changingFor += d
	}
	switch {
	case !l.changing:
	case reason != "" && l.changingFor >= l.p.LinkDown:
		l.verdict, l.changing = Verdict{true, reason}, false
	case reason == "" && l.changingFor >= l.p.LinkUp:
		l.verdict, l.changing = Verdict{}, false
	}
	return l.verdict
}

// fault returns why no traffic can leave the bridge, or "".
func (l *Link) fault(b Bridge) string {
	switch {
	case !b.Exists && !l.existed:
		return ""
	case !b.Exists:
		return "the bridge does not exist"
	case !b.Up:
		return "the bridge is down"
	case len(b.NICs) == 0 && l.hadNIC:
		return "the bridge has lost its NIC"
	case len(b.NICs) == 0 || slices.ContainsFunc(b.NICs, func(c NIC) bool { return c.Forwarding }):
		return ""
	}
	var nics []string
	for _, c := range b.NICs {
		nics = append(nics, fmt.Sprintf("%s is %s", c.Name, c.State))
	}
	return "no NIC has a link: " + strings.Join(nics, ", ")
}

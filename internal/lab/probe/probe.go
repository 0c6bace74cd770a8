// Package probe has the probes: clients that measure the lab's test guest (the probe guest) from outside, as its users
// would experience it. They measure reachability ([Echo]), continuity of connections ([Stream], [Download]), and
// durability of acknowledged writes ([Ledger], [Verify]).
//
// A probe knows nothing about nodes, migrations or faults. It records timestamped observations, one JSON object per
// line, and the code that injected the faults evaluates windows of them afterwards ([Gaps]). Times are the host's
// CLOCK_BOOTTIME, so all probes and all nodes of a lab share one clock. The first line of each file maps it to the wall
// clock.
//
// Invariant: a probe never improves a result. It resends nothing, smooths no number, and reports a broken connection
// instead of replacing it (the ledger probe must reconnect, and records each time that it does). Start reading at
// [Echo].
package probe

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Now is the time since the machine booted, by CLOCK_BOOTTIME.
func Now() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic(fmt.Sprintf("CLOCK_BOOTTIME: %v", err)) // every Linux since 2.6.39 has it
	}
	return time.Duration(ts.Nano())
}

// Kinds of the lines that probes write.
const (
	KindStart   = "start"   // Header, the first line
	KindSummary = "summary" // the probe's summary, the last line
)

// Header is the first line of every probe's file.
type Header struct {
	Kind   string        `json:"kind"`
	Probe  string        `json:"probe"`
	Target string        `json:"target"`
	Boot   time.Duration `json:"boot_ns"` // the start time by CLOCK_BOOTTIME
	Unix   int64         `json:"unix_ns"` // the same time by the wall clock
}

// recorder writes lines and keeps the first error; it is safe for concurrent use.
type recorder struct {
	mu  sync.Mutex
	enc *json.Encoder
	err error
}

// newRecorder writes the header to w. If w is nil, the recorder writes nothing.
func newRecorder(w io.Writer, probe, target string) *recorder {
	r := &recorder{}
	if w != nil {
		r.enc = json.NewEncoder(w)
	}
	r.line(Header{Kind: KindStart, Probe: probe, Target: target, Boot: Now(), Unix: time.Now().UnixNano()})
	return r
}

func (r *recorder) line(v any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.enc == nil || r.err != nil {
		return
	}
	if err := r.enc.Encode(v); err != nil {
		r.err = fmt.Errorf("write probe record: %w", err)
	}
}

func (r *recorder) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err
}

// address adds the service's usual port to a target without one.
func address(target string, port int) string {
	if _, _, err := net.SplitHostPort(target); err == nil {
		return target
	}
	return net.JoinHostPort(target, strconv.Itoa(port))
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

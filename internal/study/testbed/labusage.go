package testbed

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/study/journal"
)

// usage adds up a node's processes. They share this machine's cores, so /proc/stat cannot tell the nodes apart.
func (l *Lab) usage(_ context.Context, node string) (u Usage, err error) {
	if u.CPU, err = sys.Cgroup(l.lab.Cgroup(node)).CPUTime(); err != nil {
		return u, err
	}
	pids, err := sys.CgroupProcesses(l.lab.Cgroup(node))
	for _, pid := range pids {
		if p, err := readProcess(pid); err == nil {
			u.MemoryBytes += p.rss - p.shared
		}
	}
	return u, err
}

// Cost is the CPU time, traffic and memory that the cluster has used so far.
type Cost struct {
	// NodesCPU is the CPU time of all nodes, guests included.
	NodesCPU time.Duration
	// Detailed reports whether the other fields are known, which they are only in the lab.
	Detailed bool
	// SentBytes counts the traffic of all nodes and of the NFS server.
	SentBytes int64
	// DaemonCPU and DaemonBytes are those of the storage's own processes.
	DaemonCPU   time.Duration
	DaemonBytes int64
}

// Cost reads the counters for the storage of a guest.
func (b *Testbed) Cost(ctx context.Context, g *Guest) (c Cost, err error) {
	for _, n := range b.Nodes() {
		u, err := b.Site.usage(ctx, n)
		if err != nil {
			return c, fmt.Errorf("read the CPU time of %s: %w", n, err)
		}
		c.NodesCPU += u.CPU
	}
	if b.lab == nil {
		return c, nil
	}
	st, err := b.lab.refresh(ctx)
	if err != nil {
		return c, err
	}
	pids, err := sys.CgroupProcesses(st.Cgroup)
	if err != nil {
		return c, err
	}
	for _, pid := range pids {
		if p, err := readProcess(pid); err == nil && slices.Contains(b.lab.backend(g.volume.Name).Daemons, p.name) {
			c.DaemonCPU += time.Duration(p.ticks) * (time.Second / ticksPerSecond)
			c.DaemonBytes += p.rss
		}
	}
	c.SentBytes, err = sentBytes(st.PID, string(lab.Mgmt))
	for _, n := range st.Nodes {
		sent, nodeErr := sentBytes(n.PID, "eth0", "eth1")
		c.SentBytes, err = c.SentBytes+sent, cmp.Or(err, nodeErr)
	}
	c.Detailed = true
	return c, err
}

// sentBytes adds up what interfaces in the network namespace of a process have sent.
func sentBytes(pid int, interfaces ...string) (int64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/dev", pid))
	if err != nil {
		return 0, fmt.Errorf("read the traffic counters: %w", err)
	}
	return parseSent(string(text), interfaces)
}

func parseSent(text string, interfaces []string) (sum int64, err error) {
	found := 0
	for line := range strings.Lines(text) {
		name, counters, _ := strings.Cut(strings.TrimSpace(line), ":")
		// The first eight counters are for received traffic.
		if f := strings.Fields(counters); slices.Contains(interfaces, name) && len(f) > 8 {
			n, parseErr := strconv.ParseInt(f[8], 10, 64)
			sum, found, err = sum+n, found+1, cmp.Or(err, parseErr)
		}
	}
	if found != len(interfaces) {
		return 0, fmt.Errorf("no traffic counters for all of %s", strings.Join(interfaces, ", "))
	}
	return sum, err
}

// AgentMemory returns the memory of Sauh's processes on all lab nodes, in bytes, or 0 on the user's cluster. It takes
// the minimum of the last ten seconds, because Go's runtime releases memory late.
func (b *Testbed) AgentMemory() (sum int64) {
	b.Recorder.Edit(func(run *journal.Run) {
		for _, l := range run.Load {
			recent := l.Samples[max(0, len(l.Samples)-10):]
			sum += slices.MinFunc(recent, func(a, b journal.LoadSample) int {
				return cmp.Compare(a.SauhBytes, b.SauhBytes)
			}).SauhBytes
		}
	})
	return sum
}

// recordLoad adds a sample of each node to the journal.
func (l *Lab) recordLoad(ctx context.Context, meters map[string]*meter) {
	st, _ := l.refresh(ctx) // a failure leaves a hole in the series
	for _, n := range st.Nodes {
		meters[n.Node] = cmp.Or(meters[n.Node], &meter{})
		s, ok := meters[n.Node].measure(l.testbed.Now(), n)
		if !ok {
			continue
		}
		l.testbed.Recorder.Edit(func(run *journal.Run) {
			i := slices.IndexFunc(run.Load, func(l journal.NodeLoad) bool { return l.Node == n.Node })
			if i < 0 {
				i, run.Load = len(run.Load), append(run.Load, journal.NodeLoad{Node: n.Node})
			}
			run.Load[i].Samples = append(run.Load[i].Samples, s)
		})
	}
}

// ticksPerSecond is the unit of /proc/PID/stat, 100 on every Linux that Go runs on.
const ticksPerSecond = 100

// meter remembers the CPU time of a node's processes between samples.
type meter struct {
	at    time.Duration
	ticks map[int]uint64 // CPU time by process
}

// measure returns false for the first sample, which has no predecessor. It misses the CPU time that a process used
// between the last sample and its exit.
func (m *meter) measure(now time.Duration, n lab.NodeStatus) (journal.LoadSample, bool) {
	s := journal.LoadSample{At: now}
	ticks := map[int]uint64{}
	var sauh, guests uint64
	for _, pid := range n.PIDs {
		p, err := readProcess(pid)
		if err != nil {
			continue // it has exited
		}
		ticks[pid] = p.ticks
		used := p.ticks - min(m.ticks[pid], p.ticks)
		if strings.HasPrefix(p.name, "qemu-system") {
			guests += used
			s.GuestBytes += p.rss
		} else {
			sauh += used
			s.SauhBytes += p.rss - p.shared // the executable is in memory only once, however many processes run it
		}
	}
	span := (now - m.at).Seconds() * ticksPerSecond
	first := m.ticks == nil
	m.at, m.ticks = now, ticks
	s.SauhCPU, s.GuestCPU = float64(sauh)/span, float64(guests)/span
	return s, !first
}

// process holds values from /proc/PID/stat and /proc/PID/statm.
type process struct {
	name   string
	ticks  uint64
	rss    int64
	shared int64 // the part of rss that is file-backed or shared
}

func readProcess(pid int) (process, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return process{}, err
	}
	p, err := parseStat(text)
	if err != nil {
		return process{}, err
	}
	var size, resident, shared int64
	text, err = os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err == nil {
		_, err = fmt.Sscan(string(text), &size, &resident, &shared)
	}
	p.shared = min(shared*int64(os.Getpagesize()), p.rss)
	return p, err
}

func parseStat(text []byte) (process, error) {
	open, end := bytes.IndexByte(text, '('), bytes.LastIndexByte(text, ')')
	if open < 0 || end < open {
		return process{}, fmt.Errorf("parse process stat: %q", text)
	}
	// The name may contain spaces and parentheses; the fields after it are counted from 3.
	f := strings.Fields(string(text[end+1:]))
	if len(f) < 22 {
		return process{}, fmt.Errorf("parse process stat: %d fields", len(f))
	}
	user, err1 := strconv.ParseUint(f[11], 10, 64)
	system, err2 := strconv.ParseUint(f[12], 10, 64)
	pages, err3 := strconv.ParseInt(f[21], 10, 64)
	if err1 != nil || err2 != nil || err3 != nil {
		return process{}, fmt.Errorf("parse process stat: %q", text)
	}
	return process{name: string(text[open+1 : end]), ticks: user + system, rss: pages * int64(os.Getpagesize())}, nil
}

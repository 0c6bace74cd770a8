package metrics

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/history"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/rrd"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/ha/heartbeat"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// sampleInterval is how often the node and its guests are sampled.
	sampleInterval = 10 * time.Second
	// storageInterval is how often storage usage is queried. Some storages run a program that takes 0.3 s of
	// CPU time.
	storageInterval = 5 * time.Minute
)

// sample holds the measurements of one node, guest or storage at one time. The field names are Proxmox VE's.
type sample struct {
	name   string          // history name: "node", "qemu/100", "storage/nas"
	labels []string        // Prometheus label values; see prometheus.go
	kind   model.GuestKind // of a guest
	up     bool            // running or reachable
	gauges map[string]float64
	// counters are cumulative: bytes and CPU seconds.
	counters map[string]float64
	// current holds gauges that are not part of the history, also of a stopped guest.
	current map[string]float64
}

// Deps are the dependencies of [Collector].
type Deps struct {
	Log          *slog.Logger
	Version      string
	Paths        nodeconfig.Paths
	Files        state.Guests
	Processes    *guest.Table
	Storages     *storages.Service
	Quorate      func() bool
	History      *history.DB
	BackupJobs   func() ([]api.BackupJob, error)
	Heartbeats   func() *heartbeat.Service // returns nil while they are not running
	HAStatus     func(context.Context) (api.HAStatus, error)
	Traffic      func() (map[string]network.Bytes, error)
	Online       func(node string) bool
	Replications func(context.Context) ([]api.Replication, string, error)
	// Certificates returns those that this node serves, by their label.
	Certificates func() map[string]*x509.Certificate
	// Sources returns the components that take long to ask.
	Sources func() Sources
}

// Collector samples and stores the resource usage of this node, its guests and its storages. It implements
// api.Measurements.
type Collector struct {
	Deps

	rates map[string]*rrd.Rates // by history name; used only by Run
	ha    haCache
	// scraped tells Run that Prometheus reads this node.
	scraped chan struct{}

	mu     sync.Mutex
	last   []sample          // guarded by mu
	space  []api.StorageInfo // latest storage usage; guarded by mu
	recent [][]record        // the samples of the last half hour, oldest first; guarded by mu
	survey survey            // guarded by mu
}

// New returns a new [Collector]. It starts nothing.
func New(d Deps) *Collector {
	return &Collector{Deps: d, scraped: make(chan struct{}, 1)}
}

// Run measures until ctx is done.
func (m *Collector) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			m.queryStorages(ctx)
			m.History.Prune(time.Now(), m.wanted)
			wait.Sleep(ctx, storageInterval)
		}
	})
	wg.Go(func() { m.runSurveys(ctx) })
	defer wg.Wait()
	for ctx.Err() == nil {
		m.sampleAll(ctx, time.Now(), sys.BootTime())
		m.History.Save(time.Now())
		// Sample in the middle of each 10 s step, so that every step gets one sample.
		wait.Sleep(ctx, sampleInterval*3/2-time.Duration(time.Now().UnixNano())%sampleInterval)
	}
	m.History.Close(time.Now())
}

// queryStorages refreshes the cached storage usage.
func (m *Collector) queryStorages(ctx context.Context) {
	set, err := m.Storages.Cached()
	if err != nil {
		return // storage.cfg is unreadable; keep the previous values
	}
	var space []api.StorageInfo
	for _, s := range set.All {
		if s.Unsupported == "" && !s.Disable && set.Uses(s) {
			space = append(space, m.Storages.Info(ctx, s))
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.space = space
}

// wanted reports whether a history belongs to this node or to one of its current guests or storages.
func (m *Collector) wanted(name string) bool {
	kind, id, _ := strings.Cut(name, "/")
	if kind == "qemu" {
		vmid, err := model.ParseVMID(id)
		_, own := m.Files.Own(vmid)
		return err == nil && own == nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.space {
		if name == storageHistory(s.Storage) {
			return true
		}
	}
	return name == nodeHistory
}

const nodeHistory = "node"

// GuestHistory is the name of a guest's history.
func GuestHistory(id model.VMID) string { return "qemu/" + id.String() }

func storageHistory(storage string) string { return "storage/" + storage }

// sampleAll takes one sample of everything. uptime is the time on the boot clock, which is monotonic.
func (m *Collector) sampleAll(ctx context.Context, now time.Time, uptime time.Duration) {
	nics, err := m.Traffic()
	if err != nil {
		m.Log.Debug("cannot read network traffic counters", "err", err)
	}
	all := append([]sample{measureNode(nics)}, m.guests(ctx, nics)...)
	all = append(all, m.storageSamples()...)
	rates := map[string]*rrd.Rates{}
	all[0].current["uptime"] = uptime.Truncate(time.Second).Seconds()
	records := make([]record, len(all))
	for i, x := range all {
		if !x.up {
			records[i] = m.recordOf(now, x, x.gauges)
			continue
		}
		r := m.rates[x.name]
		if r == nil {
			r = &rrd.Rates{}
		}
		rates[x.name] = r
		values := x.values(r, uptime)
		records[i] = m.recordOf(now, x, values)
		m.History.Add(now, x.name, values)
	}
	m.rates = rates
	m.mu.Lock()
	m.last, m.recent = all, append(slices.Delete(m.recent, 0, max(0, len(m.recent)-recentSamples+1)), records)
	m.mu.Unlock()
}

// values returns the values for the history: counters become rates per second, and CPU time a fraction of the capacity.
func (x sample) values(r *rrd.Rates, uptime time.Duration) map[string]float64 {
	values := r.Next(uptime, x.counters)
	for _, key := range []string{"cpu", "iowait"} {
		if used, ok := values[key]; ok {
			values[key] = used / x.gauges["maxcpu"]
		}
	}
	maps.Copy(values, x.gauges)
	return values
}

// measureNode samples the host. It omits values that cannot be read.
func measureNode(nics map[string]network.Bytes) sample {
	x := sample{
		name: nodeHistory, up: true, gauges: map[string]float64{"maxcpu": float64(runtime.NumCPU())},
		counters: map[string]float64{}, current: map[string]float64{},
	}
	if t, err := hostinfo.ReadTicks(); err == nil {
		x.counters["cpu"], x.counters["iowait"] = float64(t.Busy)/100, float64(t.Waiting)/100
	}
	if mem, err := hostinfo.Meminfo(); err == nil {
		x.gauges["memtotal"], x.gauges["memavailable"] = float64(mem["MemTotal"]), float64(mem["MemAvailable"])
		x.gauges["memused"] = float64(mem["MemTotal"] - mem["MemAvailable"])
		x.gauges["swaptotal"], x.gauges["swapused"] = float64(mem["SwapTotal"]),
			float64(mem["SwapTotal"]-mem["SwapFree"])
	}
	if root, err := sys.StatFS("/"); err == nil {
		x.gauges["roottotal"], x.gauges["rootused"] = float64(root.Total), float64(root.Total-root.Free)
	}
	if text, err := os.ReadFile("/proc/loadavg"); err == nil {
		var one, five, fifteen float64
		if _, err := fmt.Sscan(string(text), &one, &five, &fifteen); err == nil {
			x.gauges["loadavg"], x.current["load5"], x.current["load15"] = one, five, fifteen
		}
	}
	for _, what := range []string{"cpu", "io", "memory"} {
		text, err := os.ReadFile(filepath.Join("/proc/pressure", what))
		if err != nil {
			continue // the kernel lacks PSI
		}
		some, full, _ := strings.Cut(string(text), "\n")
		x.gauge("pressure"+what+"some", some, "some avg10=")
		if what != "cpu" { // "full" is undefined for CPU at the system level
			x.gauge("pressure"+what+"full", full, "full avg10=")
		}
	}
	for name, b := range nics {
		if isNIC(name) {
			x.counters["netin"] += float64(b.Received)
			x.counters["netout"] += float64(b.Sent)
		}
	}
	return x
}

// gauge sets a gauge to the number that follows prefix in text.
func (x sample) gauge(name, text, prefix string) {
	var v float64
	if rest, ok := strings.CutPrefix(text, prefix); ok {
		if _, err := fmt.Sscan(rest, &v); err == nil {
			x.gauges[name] = v
		}
	}
}

// isNIC distinguishes physical NICs from bridges, taps and the like by their kernel or systemd names, as Proxmox VE
// does.
func isNIC(name string) bool {
	return !strings.ContainsAny(name, ".:@") &&
		(strings.HasPrefix(name, "eth") || strings.HasPrefix(name, "en") || strings.HasPrefix(name, "ib"))
}

// guests samples this node's guests concurrently, so that a hung QEMU does not delay the others.
func (m *Collector) guests(ctx context.Context, nics map[string]network.Bytes) []sample {
	files := m.Files.Local()
	out := make([]sample, len(files))
	var wg sync.WaitGroup
	for i, f := range files {
		out[i] = sample{name: GuestHistory(f.ID), labels: []string{f.ID.String(), f.Config.Name()}, kind: f.Kind()}
		out[i].current = configured(f)
		if p := m.Processes.Get(f.ID); p != nil {
			wg.Go(func() { m.measureGuest(ctx, &out[i], f, p, nics) })
		}
	}
	wg.Wait()
	return out
}

// configured returns the figures of a guest that does not run.
func configured(f state.Guest) map[string]float64 {
	cpus := cmp.Or(f.Config.VCPUs(), f.Config.Cores()*f.Config.Sockets())
	if f.Kind() == model.CT {
		cpus = cmp.Or(f.Config.Container().Cores, runtime.NumCPU())
	}
	return map[string]float64{
		"uptime": 0, "maxcpu": float64(cpus), "maxmem": float64(f.Config.MemoryMiB() << 20),
		"maxdisk": float64(guest.BootDiskSize(f.Config)),
	}
}

func (m *Collector) measureGuest(
	ctx context.Context, x *sample, f state.Guest, p *guest.Process, nics map[string]network.Bytes,
) {
	meter, ok := p.As[guest.Meter]()
	if !ok {
		return
	}
	x.counters = map[string]float64{}
	if used, err := sys.Cgroup(m.Paths.CgroupOf(f.ID.String())).CPUTime(); err == nil {
		x.counters["cpu"] = used.Seconds()
	}
	info, r := p.Info(), meter.Measure(ctx)
	x.current["uptime"] = time.Since(cmp.Or(info.Booted, info.Started)).Truncate(time.Second).Seconds()
	x.up, x.gauges = true, map[string]float64{
		"maxcpu": float64(r.CPUs), "maxmem": float64(info.MemoryMiB << 20),
		"maxdisk": float64(guest.BootDiskSize(f.Config)),
	}
	for name, size := range map[string]int64{"memhost": r.HostMemory, "mem": r.Memory, "disk": r.Disk} {
		if size > 0 {
			x.gauges[name] = float64(size)
		}
	}
	if r.HasTraffic {
		x.counters["diskread"], x.counters["diskwrite"] = float64(r.DiskRead), float64(r.DiskWrite)
	}
	for _, name := range info.HostNICs {
		if b, ok := nics[name]; ok { // counters of the host side: what it sends, the guest receives
			x.counters["netin"] += float64(b.Sent)
			x.counters["netout"] += float64(b.Received)
		}
	}
}

// storageSamples returns the latest samples of the storages.
func (m *Collector) storageSamples() []sample {
	m.mu.Lock()
	defer m.mu.Unlock()
	var out []sample
	for _, s := range m.space {
		out = append(out, sample{
			name: storageHistory(s.Storage), labels: []string{s.Storage}, up: s.Active,
			gauges: map[string]float64{"total": float64(s.Total), "used": float64(s.Used)},
		})
	}
	return out
}

// NodeHistory implements api.Measurements.
func (m *Collector) NodeHistory(f rrd.Frame, greatest bool) []rrd.Row {
	return m.History.Rows(time.Now(), nodeHistory, f, greatest)
}

// GuestHistory implements api.Measurements.
func (m *Collector) GuestHistory(id model.VMID, f rrd.Frame, greatest bool) []rrd.Row {
	return m.History.Rows(time.Now(), GuestHistory(id), f, greatest)
}

// StorageHistory implements api.Measurements.
func (m *Collector) StorageHistory(storage string, f rrd.Frame, greatest bool) ([]rrd.Row, error) {
	set, err := m.Storages.Cached()
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(set.All, func(s pveconf.Storage) bool { return s.ID == storage }) {
		return nil, model.Errorf(model.ErrNotFound, "storage '%s' does not exist", storage)
	}
	return m.History.Rows(time.Now(), storageHistory(storage), f, greatest), nil
}

// Forget deletes a guest's history.
func (m *Collector) Forget(id model.VMID) { m.History.Forget(GuestHistory(id)) }

// HistoryRequest carries the history of a migrated guest, in the format of [history.DB.Export].
type HistoryRequest struct {
	VMID    model.VMID `json:"vmid"`
	History []byte     `json:"history"`
}

// maxHistory is three times the size of a full guest history.
const maxHistory = 2 << 20

// ReceiveHistory takes over a guest's history from another node. It does not check that the guest is here, because this
// node may not know that yet. An unused history is deleted after a day.
func (m *Collector) ReceiveHistory(_ context.Context, _ string, r HistoryRequest) (struct{}, error) {
	if r.VMID < model.MinVMID || r.VMID > model.MaxVMID || len(r.History) > maxHistory {
		return struct{}{}, model.Invalidf("history", "invalid metrics history (%s) for guest %s",
			units.FormatBytes(int64(len(r.History))), r.VMID)
	}
	return struct{}{}, m.History.Import(time.Now(), GuestHistory(r.VMID), r.History)
}

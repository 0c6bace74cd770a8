package inventory

import (
	"bytes"
	"encoding/json"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server/render"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// encodedGuests holds the JSON rows of one node's guests for /cluster/resources.
type encodedGuests struct {
	guests []model.Guest
	pools  []string // by guest
	ends   []int    // end offset of each guest's row in all
	all    *rest.Fragment
}

// encodeGuests returns the rows of g, with the pools from the given map. The result is cached in g.
func encodeGuests(g *api.GuestRows, p *rest.Compressor, pools map[model.VMID]string) *encodedGuests {
	if last, _ := g.Encoded.Load().(*encodedGuests); last != nil && last.hasPools(pools) {
		return last
	}
	l := &encodedGuests{guests: g.Guests}
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	for _, guest := range g.Guests {
		r := resourceOf(guest)
		r.Pool = pools[guest.VMID]
		_ = enc.Encode(r) // strings and finite numbers, written to memory
		b.Truncate(b.Len() - 1)
		l.pools, l.ends = append(l.pools, r.Pool), append(l.ends, b.Len())
		b.WriteByte(',')
	}
	l.all = p.Fragment(slices.Clone(bytes.TrimSuffix(b.Bytes(), []byte(","))))
	g.Encoded.Store(l)
	return l
}

func (l *encodedGuests) hasPools(pools map[model.VMID]string) bool {
	for i := range l.guests {
		if l.pools[i] != pools[l.guests[i].VMID] {
			return false
		}
	}
	return true
}

// visibleTo returns the rows of the guests that the caller may see.
func (l *encodedGuests) visibleTo(p *rest.Compressor, caller *access.Privileges) *rest.Fragment {
	var lines [][]byte
	begin := 0
	for i, end := range l.ends {
		if caller.Has("/vms/"+l.guests[i].VMID.String(), "VM.Audit") {
			lines = append(lines, l.all.Plain[begin:end])
		}
		begin = end + 1
	}
	if len(lines) == len(l.ends) {
		return l.all
	}
	return p.Fragment(bytes.Join(lines, []byte(",")))
}

// guestResource is a guest's row in /cluster/resources. It is not a rest.Object because a response can have many
// thousands.
type guestResource struct {
	Balloon   int64   `json:"balloon,omitempty"`
	CPU       float64 `json:"cpu"`
	Disk      int64   `json:"disk"`
	DiskRead  int64   `json:"diskread"`
	DiskWrite int64   `json:"diskwrite"`
	Frozen    int     `json:"frozen,omitempty"`
	HAState   string  `json:"hastate,omitempty"`
	ID        string  `json:"id"`
	Lock      string  `json:"lock,omitempty"`
	MaxCPU    int     `json:"maxcpu"`
	MaxDisk   int64   `json:"maxdisk"`
	MaxMem    int64   `json:"maxmem"`
	Mem       int64   `json:"mem"`
	MemHost   int64   `json:"memhost"`
	Name      string  `json:"name"`
	NetIn     int64   `json:"netin"`
	NetOut    int64   `json:"netout"`
	Node      string  `json:"node"`
	Pool      string  `json:"pool,omitempty"`
	QMPStatus string  `json:"qmpstatus,omitempty"` // only if it differs from Status, as for a paused guest
	Reason    string  `json:"reason,omitempty"`
	Machine   string  `json:"running-machine,omitempty"`
	QEMU      string  `json:"running-qemu,omitempty"`
	Status    string  `json:"status"`
	Tags      string  `json:"tags,omitempty"`
	Template  int     `json:"template"`
	Type      string  `json:"type"`
	Uptime    int64   `json:"uptime"`
	VMID      int     `json:"vmid"`
}

// resourceOf returns the same figures as guestRow in package guest.
func resourceOf(g model.Guest) *guestResource {
	r := &guestResource{
		ID: g.Kind().Type() + "/" + g.VMID.String(), Type: g.Kind().Type(), VMID: int(g.VMID), Node: g.Node,
		Name:   render.GuestName(g),
		Status: g.Status, Lock: g.Lock, HAState: render.HAGuestState(g), Reason: g.Reason, Tags: g.Tags,
		Machine: g.Machine, QEMU: g.QEMU, Template: rest.Bit(g.Template), Frozen: rest.Bit(g.Frozen), Uptime: g.Uptime,
		MaxCPU: g.CPUs, CPU: render.CPUShare(g.Use.CPU, g.CPUs),
		MaxMem: g.MemoryMiB << 20, Mem: min(g.Use.Memory, g.MemoryMiB<<20), Balloon: g.BalloonMiB << 20,
		MaxDisk: g.DiskSize,
		Disk:    g.Use.Disk, DiskRead: g.Use.DiskRead, DiskWrite: g.Use.DiskWrite, NetIn: g.Use.NetIn,
		NetOut: g.Use.NetOut,
	}
	if g.QMPStatus != g.Status {
		r.QMPStatus = g.QMPStatus
	}
	if g.PID != 0 {
		r.MemHost = g.Use.Memory
	}
	return r
}

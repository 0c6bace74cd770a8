package pveconf

import (
	"errors"
	"regexp"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/core/calendar"
	"sauh.dev/sauh/internal/core/model"
)

// Replication is one job of replication.cfg. It keeps replicas of a guest's disks on another node.
type Replication struct {
	// ID is "<guest>-<number>".
	ID     string
	Guest  model.VMID
	Number int
	// Target is the node with the replicas.
	Target string
	// Synchronous is "mode sync": each flushed write reaches both nodes, and there is no schedule. With Strict, the
	// guest is paused while its replica is unavailable.
	Synchronous, Strict bool
	// Schedule is a calendar event, and Event its parsed form.
	Schedule string
	Event    calendar.Event
	// Rate is the bandwidth limit in MB/s (10^6 bytes), or 0 for none.
	Rate    float64
	Disable bool
	// MaxLoss is the acceptable data loss in a failover to a replica; see [Replication.AllowedLoss]. It is negative if
	// unset.
	MaxLoss time.Duration
	Comment string
	// Remove marks the job for removal and selects what is deleted with it. It is "" otherwise.
	Remove RemoveReplication
	// Section is the source section. It preserves order, comments and unknown keys.
	Section Section
}

// RemoveReplication selects what is deleted with a job.
type RemoveReplication string

// The ways to remove a job, by Proxmox VE's names.
const (
	RemoveLocal RemoveReplication = "local" // its snapshots on the guest's node
	RemoveFull  RemoveReplication = "full"  // also the replicas on the target
)

// maxLossLimit is the highest valid value of max-loss.
const maxLossLimit = 10 * 24 * time.Hour

// minDefaultLoss is the lower bound of the default max-loss, because a sync takes time too.
const minDefaultLoss = time.Minute

// AcceptsLoss reports whether the user has accepted that HA fails over to a replica that lacks the latest writes: the
// job is scheduled, and has a max-loss above 0, or an explicit schedule and no max-loss.
func (r Replication) AcceptsLoss() bool {
	_, explicit := r.Section.Get("schedule")
	return !r.Synchronous && (r.MaxLoss > 0 || r.MaxLoss < 0 && explicit)
}

// AllowedLoss returns how much time's worth of writes a failover may lose, for a replica last synced at sync. It is 0
// unless [Replication.AcceptsLoss] is true. Without max-loss, it allows for one missed sync: it is the time until the
// job's second run after sync, and at least a minute.
func (r Replication) AllowedLoss(sync time.Time) time.Duration {
	if !r.AcceptsLoss() {
		return 0
	}
	if r.MaxLoss >= 0 {
		return r.MaxLoss
	}
	// a schedule without further runs gives a negative duration
	return max(minDefaultLoss, r.Event.Next(r.Event.Next(sync)).Sub(sync))
}

// DefaultReplicationSchedule is that of a scheduled job which has none.
const DefaultReplicationSchedule = "*/15"

// replicationID is the format pve-replication-job-id of the Proxmox VE API.
var replicationID = regexp.MustCompile(`^([1-9][0-9]{2,8})-([0-9]{1,9})$`)

// ParseReplicationID splits a job ID into the guest ID and the job number.
func ParseReplicationID(id string) (guest model.VMID, number int, err error) {
	m := replicationID.FindStringSubmatch(id)
	if m == nil {
		return 0, 0, model.Invalidf("id",
			"invalid replication job ID %q; use the guest ID and a job number, such as 100-0", id)
	}
	guest, err = model.ParseVMID(m[1])
	number, _ = strconv.Atoi(m[2]) // it has nine digits at most
	return guest, number, err
}

// ParseReplications parses replication.cfg. Errors are *model.InvalidError with the line number.
func ParseReplications(text []byte) ([]Replication, error) {
	f, err := ParseSections(text)
	if err != nil {
		return nil, err
	}
	var out []Replication
	targets, guests := map[string]Replication{}, map[model.VMID]Replication{}
	for _, s := range f.Sections {
		r, err := ReplicationFromSection(s)
		if err != nil {
			return nil, err
		}
		key := r.Guest.String() + " " + r.Target
		if old, twice := targets[key]; twice {
			return nil, s.invalid("target", "guest %s already has replication job %s to node %s; choose another target",
				r.Guest, old.ID, r.Target)
		}
		if old, second := guests[r.Guest]; second && (old.Synchronous || r.Synchronous) {
			return nil, s.invalid("mode", "guest %s already has replication job %s, and a synchronous job must be "+
				"its only one; remove a job, or accept data loss in a failover and make both scheduled, "+
				"with a schedule each",
				r.Guest, old.ID)
		}
		targets[key], guests[r.Guest] = r, r
		out = append(out, r)
	}
	return out, nil
}

// ReplicationFromSection reads one section of replication.cfg; errors as ParseReplications.
func ReplicationFromSection(s Section) (r Replication, err error) {
	r = Replication{ID: s.ID, Section: s}
	if s.Type != "local" {
		return r, invalidLine(s.Line, "type", "invalid replication type %q; use local", s.Type)
	}
	if r.Guest, r.Number, err = ParseReplicationID(s.ID); err != nil {
		return r, invalidLine(s.Line, "id",
			"invalid replication job ID %q; use the guest ID and a job number, such as 100-0", s.ID)
	}
	r.Target, _ = s.Get("target")
	if !nodeWord.MatchString(r.Target) {
		return r, s.invalid("target", "job %s requires the name of the target node", s.ID)
	}
	if r.Disable, err = s.boolean("disable", false); err != nil {
		return r, err
	}
	if v, ok := s.Get("rate"); ok {
		if r.Rate, err = strconv.ParseFloat(v, 64); err != nil || !(r.Rate >= 1 && r.Rate <= 1e6) {
			return r, s.invalid("rate", "invalid rate %q; use a number in MB/s, at least 1", v)
		}
	}
	if r.MaxLoss, err = s.seconds("max-loss", -1, 0, maxLossLimit); err != nil {
		return r, err
	}
	v, _ := s.Get("remove_job")
	if r.Remove = RemoveReplication(v); v != "" && r.Remove != RemoveLocal && r.Remove != RemoveFull {
		return r, s.invalid("remove_job", "invalid value %q; use local or full", v)
	}
	if r.Comment, err = s.comment(); err != nil {
		return r, err
	}
	if err := r.readMode(); err != nil {
		return r, err
	}
	return r, r.readSchedule()
}

// The values of a job's mode.
const (
	ModeScheduled = "scheduled"
	ModeSync      = "sync"
)

func (r *Replication) readMode() (err error) {
	s := r.Section
	mode, set := s.Get("mode")
	if r.Synchronous = mode == ModeSync; set && !r.Synchronous && mode != ModeScheduled {
		return s.invalid("mode", "invalid mode %q; use %s or %s", mode, ModeScheduled, ModeSync)
	}
	if r.Strict, err = s.boolean("strict", false); err != nil {
		return err
	}
	if r.Strict && !r.Synchronous {
		return s.invalid("strict", "only a synchronous job can be strict; set the mode to %s, or omit this option",
			ModeSync)
	}
	for _, key := range []string{"schedule", "max-loss"} {
		if _, set := s.Get(key); set && r.Synchronous {
			return s.invalid(key, "a synchronous job replicates every write and loses none; omit this option")
		}
	}
	return nil
}

func (r *Replication) readSchedule() error {
	var ok bool
	if r.Schedule, ok = r.Section.Get("schedule"); !ok {
		r.Schedule = DefaultReplicationSchedule
	}
	var err error
	r.Event, err = calendar.Parse(r.Schedule)
	if wrong, ok := errors.AsType[*model.InvalidError](err); ok {
		return r.Section.invalid("schedule", "%s", wrong.Msg)
	}
	return err
}

// Package result holds what a study has measured, and derives the statistics, the verdict, summary.json and the CSV
// files from it.
//
// It measures nothing and contains no prose for the report. Invariant: a criterion that was not measured is not met.
// Start reading with [Study], then [Study.Verdicts].
package result

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/study/journal"
)

// Format is the version of study.json.
const Format = 1

// File is the name of the file that holds a Study.
const File = "study.json"

// Study is the state of a run. It is saved after every trial, and is all that the report needs.
type Study struct {
	Format int `json:"format"`
	// ID marks the guests and files that this study creates.
	ID string `json:"id"`
	// Preset names the command that chose the experiments, if that is not `sauh study run`.
	Preset      string      `json:"preset,omitempty"`
	Language    string      `json:"language"`
	Settings    Settings    `json:"settings"`
	Environment Environment `json:"environment"`
	Begin       time.Time   `json:"begin"`
	// Seconds is the running time, without the pauses before the study was resumed.
	Seconds     float64       `json:"seconds"`
	Resumed     int           `json:"resumed"`
	Experiments []*Experiment `json:"experiments"`
	// BothWorkloads is set if data loss is judged by both write verification workloads, the ledger and the integrity
	// workload (see [LedgerWorkload]). The benchmarks and the results of release 0.1.0 have only the ledger.
	BothWorkloads bool `json:"both_workloads,omitempty"`
}

// Settings must stay the same when a study is resumed.
type Settings struct {
	// Cluster is the UUID of the user's cluster, and "" for the lab (a test cluster on one machine).
	Cluster string `json:"cluster,omitempty"`
	Quick   bool   `json:"quick"`
	// Runs replaces each experiment's own number of trials, unless it is 0.
	Runs int `json:"runs,omitempty"`
	// Image is the file name of the cloud image, and "" for the probe guest (the built-in test guest).
	Image     string `json:"image,omitempty"`
	MemoryMiB int    `json:"memory_mib"`
}

// Environment describes what was measured.
type Environment struct {
	// Host is the machine that ran the probes and, in the lab, everything else.
	Host     journal.Host `json:"host"`
	Cluster  string       `json:"cluster"`
	Nodes    []Node       `json:"nodes"`
	Storages []Storage    `json:"storages"`
	// FenceMethods are those of the user's cluster, such as "redfish: n2-bmc".
	FenceMethods []string `json:"fence_methods,omitempty"`
	// Earlier holds the result of Software for each earlier run of a resumed study in which it was different.
	Earlier []string `json:"earlier_software,omitempty"`
}

// Software names the versions and accelerators of the nodes; "" until they are known.
func (e Environment) Software() string {
	var all []string
	for _, n := range e.Nodes {
		if !n.Witness {
			all = append(all, fmt.Sprintf("Sauh %s, QEMU %s, %s", n.Sauh, n.QEMU, n.Accel))
		}
	}
	return strings.Join(slices.Compact(slices.Sorted(slices.Values(all))), "; ")
}

// WithHistory returns e with the software of the study's previous run appended to Earlier, if it was different.
func (e Environment) WithHistory(previous Environment) Environment {
	switch before := previous.Software(); {
	case before == "":
	case before != e.Software():
		e.Earlier = append(e.Earlier, before)
	case previous.Host.Commit != e.Host.Commit:
		e.Earlier = append(e.Earlier, fmt.Sprintf("%s (%s)", before, previous.Host.Commit))
	}
	return e
}

// Node is a member of the cluster.
type Node struct {
	Name       string `json:"name"`
	Management string `json:"management_address"`
	Cluster    string `json:"cluster_address"`
	Witness    bool   `json:"witness,omitempty"`
	CPU        string `json:"cpu"`
	Cores      int    `json:"cores"`
	MemoryMiB  int64  `json:"memory_mib"`
	Kernel     string `json:"kernel"`
	Sauh       string `json:"sauh"`
	QEMU       string `json:"qemu"`
	LXC        string `json:"lxc,omitempty"`
	Accel      string `json:"accel"`
}

// Storage holds the guest's disk in some experiments.
type Storage struct {
	Name   string `json:"name"`
	Type   string `json:"type"` // in storage.cfg
	Shared bool   `json:"shared"`
	// Replicated is set if the study gives its guest a replication job.
	Replicated bool `json:"replicated"`
	// Synchronous is set if that job has mode sync. Name is then the pool's name followed by SyncSuffix.
	Synchronous bool `json:"synchronous,omitempty"`
	// Options are its settings in storage.cfg, without secrets.
	Options map[string]string `json:"options,omitempty"`
}

// SyncSuffix distinguishes a pool with a synchronous job from the same pool with a scheduled one.
const SyncSuffix = "-sync"

// Scheduled reports whether the guest's replica is updated at intervals, so that a failover may lose the last writes.
func (s Storage) Scheduled() bool { return s.Replicated && !s.Synchronous }

// Kind selects the procedure of an experiment.
type Kind string

// The kinds of experiment.
const (
	Quorum       Kind = "quorum"
	Migration    Kind = "migration"
	Stress       Kind = "stress"
	Drain        Kind = "drain"
	Recovery     Kind = "recovery"
	Availability Kind = "availability"
	IO           Kind = "io"
	KSM          Kind = "ksm"
	Start        Kind = "start"
	Overhead     Kind = "overhead"
)

// Fault is a failure that an experiment injects.
type Fault string

// The faults.
const (
	LinkCut     Fault = "link"     // a node loses its link to the cluster network
	CablePull   Fault = "cable"    // a node loses both links
	OneWay      Fault = "one-way"  // a node receives packets, but those that it sends to other nodes are dropped
	MajorityOff Fault = "majority" // two of three nodes lose power
	PowerCut    Fault = "power"
	Hang        Fault = "hang" // all processes of a node stop
)

// Fence methods that are not a type in ha/fence.cfg.
const (
	// FenceLease means no fence device: the cluster waits until the node's HA lease has expired.
	FenceLease = "lease"
	// FenceConfigured leaves the fence devices as they are.
	FenceConfigured = "configured"
)

// Workloads of a migrating guest.
const (
	Idle     = "idle"
	Video    = "video"
	Download = "file"
	Dirty    = "dirty"
	// Writes runs only the ledger, the sequential write verification that every workload except Idle includes.
	Writes = "writes"
	// Transfers is a constant-rate stream and a series of rate-limited downloads.
	Transfers = "transfers"
	// ParallelWrites is the integrity workload: parallel writers on a second disk that already holds data. Recovery
	// experiments can use it too. The stored value keeps its older name.
	ParallelWrites = "scattered"
)

// Spec describes an experiment.
type Spec struct {
	// Name begins with the topic: quorum, migration, recovery, storage, container or ksm.
	Name    string `json:"name"`
	Kind    Kind   `json:"kind"`
	Storage string `json:"storage"`
	Runs    int    `json:"runs"`
	// Container selects the probe container instead of a VM.
	Container bool `json:"container,omitempty"`

	Load       string `json:"load,omitempty"`
	DirtyMiBPS int    `json:"dirty_mib_per_s,omitempty"`
	Insecure   bool   `json:"insecure,omitempty"`
	// Baseline migrates an identical guest with bare QMP commands after or before each migration. A container is
	// instead compared with its own root file system under bare LXC, on a plain loop mount.
	Baseline bool `json:"baseline,omitempty"`

	Fault   Fault  `json:"fault,omitempty"`
	Fencing string `json:"fencing,omitempty"`
	// Leader makes the failing node both HA manager and etcd leader.
	Leader bool `json:"leader,omitempty"`
	// Seconds is the length of an availability experiment.
	Seconds int `json:"seconds,omitempty"`
	// Snapshots adds a snapshot and a clone to an I/O experiment.
	Snapshots bool `json:"snapshots,omitempty"`
	// Guests is how many guests a KSM, drain or overhead experiment starts.
	Guests int `json:"guests,omitempty"`
}

// Topic returns the first word of the name, or IntegrityWorkload for an experiment that exists only for that workload.
func (s Spec) Topic() string {
	if s.Load == ParallelWrites && strings.Contains(s.Name, "-integrity") {
		return IntegrityWorkload
	}
	question, _, _ := strings.Cut(s.Name, "-")
	return question
}

// InjectsFaults reports whether the experiment takes a node or a link away.
func (s Spec) InjectsFaults() bool {
	return s.Kind == Quorum || s.Kind == Recovery || s.Kind == Availability
}

// DowntimeMetric names the interruption that a migration causes. A container is restarted, so its downtime has a name
// of its own and stays out of the criterion for live migration.
func (s Spec) DowntimeMetric() string {
	if s.Container {
		return RestartDowntimeMS
	}
	return DowntimeMS
}

// Experiment is a Spec with its trials.
type Experiment struct {
	Spec
	// Skipped says why the experiment cannot run here.
	Skipped string `json:"skipped,omitempty"`
	// Polls counts the quorum polls outside faults, and Quorate those that reported quorum.
	Polls   int     `json:"polls"`
	Quorate int     `json:"polls_quorate"`
	Trials  []Trial `json:"trials"`
}

// Trial is one repetition of an experiment.
type Trial struct {
	Begin time.Time `json:"begin"`
	// Error is why the trial failed. The values of a failed trial are left out of the statistics, but can still make a
	// criterion fail.
	Error string `json:"error,omitempty"`
	// Values are keyed by the names in metrics.go.
	Values map[string]float64 `json:"values,omitempty"`
	// Node is the source of a migration or the node that failed, and Target is where the guest went.
	Node     string                 `json:"node,omitempty"`
	Target   string                 `json:"target,omitempty"`
	FencedBy string                 `json:"fenced_by,omitempty"`
	Rounds   []model.MigrationRound `json:"rounds,omitempty"`
	Series   map[string][]Point     `json:"series,omitempty"`
	Events   []Event                `json:"events,omitempty"`
}

// Point is a time in seconds and a value.
type Point [2]float64

// Event is something that the trial did at a time in seconds: a Fault, EventMigration or EventRepair.
type Event struct {
	At   float64 `json:"at"`
	What string  `json:"what"`
}

// Events other than faults.
const (
	EventMigration = "migration"
	EventRepair    = "repair"
)

// Status is how far an experiment has come.
type Status string

// The states of an experiment.
const (
	Done       Status = "done"
	Failed     Status = "failed"
	Skipped    Status = "skipped"
	Incomplete Status = "incomplete"
)

// MaxFailures is the number of failed trials after which an experiment is abandoned.
const MaxFailures = 3

// Errors returns those of the failed trials.
func (e *Experiment) Errors() []string {
	var all []string
	for _, t := range e.Trials {
		if t.Error != "" {
			all = append(all, t.Error)
		}
	}
	return all
}

// Remaining is the number of trials that are still to be run.
func (e *Experiment) Remaining() int {
	if e.Skipped != "" || len(e.Errors()) >= MaxFailures {
		return 0
	}
	return max(0, e.Runs-len(e.Trials))
}

// Status is Failed as soon as one trial has failed.
func (e *Experiment) Status() Status {
	switch {
	case len(e.Errors()) > 0:
		return Failed
	case e.Skipped != "" && len(e.Trials) == 0:
		return Skipped
	case len(e.Trials) < e.Runs:
		return Incomplete
	}
	return Done
}

// Select returns the experiments for which keep is true, in order.
func (s *Study) Select(keep func(*Experiment) bool) []*Experiment {
	return slices.DeleteFunc(slices.Clone(s.Experiments), func(e *Experiment) bool { return !keep(e) })
}

// WithStatus returns the experiments in one state.
func (s *Study) WithStatus(status Status) []*Experiment {
	return s.Select(func(e *Experiment) bool { return e.Status() == status })
}

// Find returns the experiment of that name, or nil.
func (s *Study) Find(name string) *Experiment {
	if i := slices.IndexFunc(s.Experiments, func(e *Experiment) bool { return e.Name == name }); i >= 0 {
		return s.Experiments[i]
	}
	return nil
}

// Lab reports whether the study ran in the lab.
func (s *Study) Lab() bool { return s.Settings.Cluster == "" }

// Save replaces the study's file in dir atomically.
func (s *Study) Save(dir string) error {
	data, err := json.Marshal(s)
	if err == nil {
		err = sys.WritePublicFile(filepath.Join(dir, File), data)
	}
	if err != nil {
		return fmt.Errorf("save the results: %w", err)
	}
	return nil
}

// Load reads the study in dir. The error matches fs.ErrNotExist if there is none.
func Load(dir string) (*Study, error) {
	path := filepath.Join(dir, File)
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var s Study
	err = json.Unmarshal(data, &s)
	switch {
	case s.Format > Format:
		return nil, fmt.Errorf("%s has format %d, which is newer than this release: upgrade Sauh", path, s.Format)
	case err != nil:
		return nil, fmt.Errorf("%s is damaged: %w; restore it from a copy, or start a study in another directory",
			path, err)
	case s.Format < 1 || s.ID == "" || s.Environment.Host.Sauh == "" && s.Environment.Host.Cores == 0 ||
		slices.Contains(s.Experiments, nil):
		return nil, fmt.Errorf("%s was not written by `sauh study run`: use another directory", path)
	}
	return &s, nil
}

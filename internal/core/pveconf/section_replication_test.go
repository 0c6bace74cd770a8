package pveconf_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"sauh.dev/sauh/internal/core/pveconf"
)

const replicationCfg = `# the databases
local: 100-0
	target n2
	schedule */5
	rate 10
	comment at%20night
	max-loss 90
	disable

local: 100-1
	target n3
	source n1
	remove_job full
`

func TestReplicationJobsParseAndRoundTrip(t *testing.T) {
	got, err := pveconf.ParseReplications([]byte(replicationCfg))
	if err != nil {
		t.Fatal(err)
	}
	want := []pveconf.Replication{
		{
			ID: "100-0", Guest: 100, Target: "n2", Schedule: "*/5", Rate: 10, Comment: "at night", Disable: true,
			MaxLoss: 90 * time.Second,
		},
		{ID: "100-1", Guest: 100, Number: 1, Target: "n3", Schedule: "*/15", Remove: pveconf.RemoveFull, MaxLoss: -1},
	}
	if diff := cmp.Diff(want, got, cmpopts.IgnoreFields(pveconf.Replication{}, "Section", "Event")); diff != "" {
		t.Errorf("jobs differ (-want +got):\n%s", diff)
	}
	f, err := pveconf.ParseSections([]byte(replicationCfg))
	if err != nil {
		t.Fatal(err)
	}
	if text, err := f.Print(); err != nil || string(text) != replicationCfg {
		t.Errorf("printed as %q: %v", text, err)
	}
}

func TestInvalidReplicationJobReportsLineAndReason(t *testing.T) {
	for name, tt := range map[string]struct{ text, want string }{
		"type": {"remote: 100-0\n\ttarget n2\n", `line 1: type: invalid replication type "remote"; use local`},
		"id": {
			"local: 100\n\ttarget n2\n",
			`line 1: id: invalid replication job ID "100"; use the guest ID and a job number, such as 100-0`,
		},
		"target": {"\nlocal: 100-0\n", `line 2: target: job 100-0 requires the name of the target node`},
		"rate": {
			"local: 100-0\n\ttarget n2\n\trate NaN\n",
			`line 3: rate: invalid rate "NaN"; use a number in MB/s, at least 1`,
		},
		"loss": {
			"local: 100-0\n\ttarget n2\n\tmax-loss 1h\n",
			`line 3: max-loss: invalid value "1h"; use 0 to 864000 seconds`,
		},
		"schedule": {"local: 100-0\n\ttarget n2\n\tschedule 25:00\n", `line 3: schedule: "25" is not a valid hour`},
		"remove": {
			"local: 100-0\n\ttarget n2\n\tremove_job all\n",
			`line 3: remove_job: invalid value "all"; use local or full`,
		},
		"mode": {
			"local: 100-0\n\ttarget n2\n\tmode async\n", `line 3: mode: invalid mode "async"; use scheduled or sync`,
		},
		"strict": {
			"local: 100-0\n\ttarget n2\n\tstrict 1\n",
			`line 3: strict: only a synchronous job can be strict; set the mode to sync, or omit this option`,
		},
		"synchronous schedule": {
			"local: 100-0\n\ttarget n2\n\tmode sync\n\tschedule daily\n",
			`line 4: schedule: a synchronous job replicates every write and loses none; omit this option`,
		},
		"beside a synchronous job": {
			"local: 100-0\n\ttarget n2\nlocal: 100-1\n\ttarget n3\n\tmode sync\n",
			`line 5: mode: guest 100 already has replication job 100-0, and a synchronous job must be its only one; ` +
				`remove a job, or accept data loss in a failover and make both scheduled, with a schedule each`,
		},
		"twice": {
			"local: 100-0\n\ttarget n2\nlocal: 100-1\n\ttarget n2\n",
			`line 4: target: guest 100 already has replication job 100-0 to node n2; choose another target`,
		},
	} {
		if _, err := pveconf.ParseReplications([]byte(tt.text)); err == nil || err.Error() != tt.want {
			t.Errorf("%s: %v, want %s", name, err, tt.want)
		}
	}
}

func TestMaxLossDefaultsFromSchedule(t *testing.T) {
	sync := time.Date(2026, 1, 1, 10, 7, 0, 0, time.UTC)
	for keys, want := range map[string]time.Duration{
		"":                             0,
		"mode sync":                    0,
		"schedule daily\n\tmax-loss 0": 0,
		"schedule */15":                23 * time.Minute, // the 10:15 run may be missed, but not the one at 10:30
		"schedule every 10s":           time.Minute,
		"schedule 22:30":               36*time.Hour + 23*time.Minute,
		"schedule 2026-1-1 9:0":        time.Minute, // no further runs
		"max-loss 5":                   5 * time.Second,
		"max-loss 0":                   0,
	} {
		jobs, err := pveconf.ParseReplications([]byte("local: 100-0\n\ttarget n2\n\t" + keys + "\n"))
		if err != nil {
			t.Fatal(err)
		}
		if got := jobs[0].AllowedLoss(sync); got != want || jobs[0].AcceptsLoss() != (want > 0) {
			t.Errorf("%q: %v may be lost, want %v; accepts loss: %v", keys, got, want, jobs[0].AcceptsLoss())
		}
	}
}

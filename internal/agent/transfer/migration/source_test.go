package migration

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
)

func TestTargetIsRecheckedUnlessItJustAcceptedTheSameRequest(t *testing.T) {
	shared := CheckRequest{VMID: 100, Running: true, Machine: []byte(`{"memory":512}`)}
	hotplugged, local := shared, shared
	hotplugged.Machine = []byte(`{"memory":1024}`)
	local.Disks = []qemumigrate.Disk{{Volume: "local:100/vm-100-disk-0.raw"}}
	for name, c := range map[string]struct {
		accepted, requested CheckRequest
		after               time.Duration
		covered             bool
	}{
		"unchanged":       {shared, shared, time.Millisecond, true},
		"after the queue": {shared, shared, time.Second, false},
		"other devices":   {shared, hotplugged, time.Millisecond, false},
		"local disks":     {local, local, time.Millisecond, false},
	} {
		at := time.Now()
		if got := (acceptance{request: c.accepted, at: at}).covers(c.requested, at.Add(c.after)); got != c.covered {
			t.Errorf("%s: covered is %v", name, got)
		}
	}
}

package diskadmin_test

import (
	"bytes"
	"os"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestClonesAndDiskMovesKeepToTheBandwidthLimit(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	testutil.Must(t, n.Create(100, "scsi0", "nas:0.01,format=raw"))
	n.Put(state.DatacenterKey, "bwlimit: clone=8192\n")
	n.Sync()
	path, err := n.Member.Backend.Storages.VolumePath(t.Context(), "nas:100/vm-100-disk-0.raw")
	testutil.Must(t, err)
	testutil.Must(t, os.WriteFile(path, bytes.Repeat([]byte{1}, 10<<20), 0o600))
	disks := n.Member.Backend.Disks
	wantThrottled := func(what string, start func() (string, error)) {
		began := time.Now()
		testutil.Must(t, n.Run(start()))
		if took := time.Since(began); took < 700*time.Millisecond { // the first write is not delayed
			t.Errorf("%s copied 10 MiB at 8 MiB/s in %s", what, took)
		}
	}
	wantThrottled("the clone", func() (string, error) {
		return disks.Clone(t.Context(), 100, api.CloneRequest{NewID: 101})
	})
	wantThrottled("the move", func() (string, error) {
		return disks.MoveDisk(t.Context(), 100, api.MoveDiskRequest{
			Disk: "scsi0", Format: "qcow2", Bandwidth: pveconf.BandwidthRequest{KiB: 8192},
		})
	})
}

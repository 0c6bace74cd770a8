package server_test

import (
	"strings"
	"testing"
)

func TestABackupRunIncludesOnlyTheGuestsThatTheCallerMayBackUp(t *testing.T) {
	srv, n := nodeWithUsers(t, `user:ann@pve:1:
token:ann@pve!all:0:0:
acl:1:/vms/100:ann@pve:PVEVMUser:
acl:1:/storage/nas:ann@pve:PVEDatastoreUser:
`)
	for selection, want := range map[string]string{
		"vmid=100,101": "(/vms/101, VM.Backup)", "vmid=999": "(/vms/999, VM.Backup)", "all=1": "200",
	} {
		if r := doRequest(t, srv, "POST /nodes/n1/vzdump storage=nas&"+selection,
			as("ann")); !strings.Contains(r.status, want) {
			t.Errorf("%s: got %s, want %s", selection, r.status, want)
		}
	}
	if calls := n.Calls(); len(calls) != 1 || !strings.HasPrefix(calls[0], "BackupRuns.Run [100] ") {
		t.Errorf("want one run of guest 100, got %q", calls)
	}
}

package haadmin_test

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

// Every machine has an address in the first network, and none in the second.
const (
	presentNetwork = "network=127.0.0.0/8"
	absentNetwork  = "network=198.51.100.0/32"
)

func TestAMigrationNetworkWithoutAnAddressIsRefusedAndReported(t *testing.T) {
	n := agenttest.NewNode(t)
	o := n.Member.Backend.Options
	ended, cancel := context.WithCancel(t.Context())
	cancel() // skips doctor's probes of the machine
	wantInvalid(t, o.SetOptions(t.Context(), set("migration", absentNetwork)), "migration", 0, "198.51.100.0/32 on n1")

	n.Put(state.DatacenterKey, "migration: "+absentNetwork+"\n") // the node joined later, or lost its address
	got := n.Member.Backend.Doctor.Examine(ended).Issues
	if len(got) != 1 || got[0].Code != doctor.MigrationNetwork {
		t.Errorf("doctor reports %q", got)
	}
	if got := n.Member.ConfigFiles.Warnings("datacenter.cfg"); len(got) != 1 || !strings.Contains(got[0], "on n1") {
		t.Errorf("the file has the warnings %q", got)
	}
	testutil.Must(t, o.SetOptions(t.Context(), set("migration", "type=insecure,"+absentNetwork, "keyboard", "de")))

	testutil.Must(t, o.SetOptions(t.Context(), set("migration", presentNetwork)))
	n.Sync()
	if got := n.Member.Backend.Doctor.Examine(ended).Issues; len(got) > 0 {
		t.Errorf("doctor still reports %q", got)
	}
}

func TestOtherNodesAreAskedForTheirAddressInTheMigrationNetwork(t *testing.T) {
	for response, refused := range map[string]bool{`{"data":true}`: true, `{"data":false}`: false, "404": false} {
		n := agenttest.NewNode(t)
		peers := n.Receiver(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, response) })
		online := func(string) bool { return true }
		network := migration.Network{Node: "n1", Roster: n.Member.Roster, Peers: peers, Online: online}
		err := network.Check(t.Context(), pveconf.DatacenterOf(map[string]string{"migration": presentNetwork}))
		if refused {
			wantInvalid(t, err, "migration", 0, "on n2;")
		} else if err != nil {
			t.Errorf("with the response %s: %v", response, err)
		}
	}
}

package provision_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestWindowsGuestsGetAMachineVersionThatAllNodesHave(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	want := func(id model.VMID, machine string) {
		t.Helper()
		n.Sync()
		if got := n.GuestConfig(id)["machine"]; got != machine {
			t.Errorf("guest %s has machine %q, want %q", id, got, machine)
		}
	}
	testutil.Must(t, n.Create(201, "ostype", "win11", "machine", "q35,viommu=intel"))
	want(201, "pc-q35-10.0,viommu=intel")
	testutil.Must(t, n.Create(202, "ostype", "win11", "machine", "pc-q35-8.2"))
	want(202, "pc-q35-8.2")

	n.Put(model.NodePrefix+"n2", `{"name":"n2","qemu":"7.2.22"}`)
	n.Put(model.GuestConfigKey("n1", 100), "ostype: l26\n")
	testutil.Must(t, n.Set("", "", "ostype", "other"))
	want(100, "")
	testutil.Must(t, n.Set("", "", "ostype", "win10"))
	want(100, "pc-i440fx-7.2")

	n.Delete(model.NodePrefix + "n2")
	n.Put(model.GuestConfigKey("n1", 100), "ostype: win10\n")
	t.Log(n.Start(100)) // the fake QEMU exits
	want(100, "pc-i440fx-10.0")
}

func TestAnImportedWindowsGuestKeepsTheMachineVersionOfProxmoxVE(t *testing.T) {
	testutil.NeedQEMU(t)
	n := agenttest.NewNode(t)
	for id, c := range map[model.VMID][2]string{
		201: {"8.1.5", "pc-i440fx-5.1"}, 202: {"9.2.0", "pc-i440fx-9.2"}, 203: {"99.0.0", "pc-i440fx-10.0"},
	} {
		file := "cpu: qemu64\nmeta: creation-qemu=" + c[0] + ",ctime=1\nostype: win10\n"
		testutil.Must(t, n.Member.Backend.Import.ImportGuest(t.Context(), id, []byte(file)))
		if got := n.Get(model.GuestConfigKey("n1", id)); got != file+"machine: "+c[1]+"\n" {
			t.Errorf("created with %s: %s", c[0], got)
		}
	}
}

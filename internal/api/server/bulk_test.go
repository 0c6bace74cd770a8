package server_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// fewDevices replaces the lists that depend on the host's QEMU and devices.
type fewDevices struct{ api.Hardware }

func (fewDevices) CPUModels(context.Context) ([]api.CPUModel, error) {
	return []api.CPUModel{{Name: "x86-64-v2-AES", Vendor: "default"}, {Name: "EPYC", Vendor: "AuthenticAMD"}}, nil
}

func (fewDevices) CPUFlags(_ context.Context, accel string) ([]api.CPUFlag, error) {
	return []api.CPUFlag{{Name: "nested-virt"}, {Name: "aes", Description: accel, SupportedOn: []string{"n1"}}}, nil
}

func (fewDevices) MachineTypes(context.Context) ([]api.MachineType, error) {
	return []api.MachineType{{ID: "pc-q35-10.0", Type: "q35", Version: "10.0"}}, nil
}

func (fewDevices) PCIDevices(context.Context) ([]api.PCIDevice, error) {
	return []api.PCIDevice{
		{ID: "0000:00:00.0", Class: "0x060000", Vendor: "0x8086", Device: "0x29c0", IOMMUGroup: -1},
		{ID: "0000:01:00.0", Class: "0x020000", Vendor: "0x8086", Device: "0x1521", IOMMUGroup: 7, DeviceName: "I350"},
	}, nil
}

func TestGuestHardwareEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.AddDisk()
	n.Backend.Hardware = fewDevices{n.Backend.Hardware}
	transcript(t, "guesthardware", n, `
GET /nodes/n1/capabilities
GET /nodes/n1/capabilities/qemu/cpu
GET /nodes/n1/capabilities/qemu/cpu?arch=aarch64
GET /nodes/n1/capabilities/qemu/cpu-flags
GET /nodes/n1/capabilities/qemu/cpu-flags?accel=kvm
GET /nodes/n1/capabilities/qemu/machines?arch=x86_64
GET /nodes/n1/hardware
GET /nodes/n1/hardware/pci
GET /nodes/n1/hardware/pci?pci-class-blacklist=&verbose=0
GET /nodes/n1/hardware/usb
GET /nodes/n1/qemu/100/feature?feature=snapshot
GET /nodes/n1/qemu/100/feature?feature=clone
POST /nodes/n1/qemu/100/snapshot snapname=before
GET /nodes/n1/qemu/100/feature?feature=copy&snapname=before
GET /nodes/n1/qemu/100/feature?feature=backup
GET /nodes/n1/qemu/102/feature?feature=copy
GET /sauh/guests/addresses
POST /nodes/n1/qemu vmid=200&ha-managed=1
GET /cluster/ha/resources
`)
}

func TestBulkEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.Boot(100)
	n.SetOnline("n2")
	n.SetOnline("n3")
	n.PlanOnly = true
	transcript(t, "bulk", n, `
GET /cluster/bulk-action
GET /cluster/bulk-action/guest
POST /cluster/bulk-action/guest/start {"vms":[100,101,101],"timeout":20}
POST /cluster/bulk-action/guest/start {"vms":[]}
POST /cluster/bulk-action/guest/start vms=99
POST /cluster/bulk-action/guest/start max-workers=0
POST /cluster/bulk-action/guest/shutdown vms=100&vms=101
POST /cluster/bulk-action/guest/shutdown vms=100&timeout=5&force-stop=0
POST /cluster/bulk-action/guest/shutdown vms=100&timeout=0
POST /cluster/bulk-action/guest/shutdown vms=100&timeout=0&force-stop=0
POST /cluster/bulk-action/guest/suspend vms=100
POST /cluster/bulk-action/guest/suspend vms=100&to-disk=1&statestorage=nas
POST /cluster/bulk-action/guest/suspend vms=100&to-disk=0&statestorage=nas
POST /cluster/bulk-action/guest/migrate vms=100&vms=102&target=n2&online=1
POST /cluster/bulk-action/guest/migrate target=n9
POST /nodes/n1/startall
POST /nodes/n1/startall force=1
POST /nodes/n1/stopall vms=
POST /nodes/n1/stopall vms=100,101&timeout=7
POST /nodes/n1/suspendall
POST /nodes/n1/migrateall target=n1
POST /nodes/n1/migrateall target=n3&maxworkers=1
`)
}

// sendAs sends a request that another node has forwarded for a user.
func sendAs(srv http.Handler, user, method, path, form string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, api.Prefix+path, strings.NewReader(form))
	r.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{}}}
	r.Header.Set("Sauh-User", user)
	w := httptest.NewRecorder()
	srv.ServeHTTP(w, r)
	return w
}

// serverWithACL has the user joe@pve, who has the roles of the given ACL lines.
func serverWithACL(t *testing.T, n *demotest.Node, lines string) http.Handler {
	t.Helper()
	config, warnings := access.Parse([]byte("user:joe@pve:1:\n" + lines))
	if len(warnings) > 0 {
		t.Fatal(warnings)
	}
	b := n.Backend
	b.Access = readOnlyAccess{b.Access, &access.Database{Config: config}}
	return server.New(b, server.Options{})
}

// bulkLog waits for the node's first task, and returns its log without the first line and without times.
func bulkLog(t *testing.T, n *demotest.Node) (log []string) {
	t.Helper()
	n.Settle()
	tasks := testutil.Value(n.Backend.Tasks.ListTasks(t.Context()))(t)
	lines, _, err := n.Backend.Tasks.TaskLog(t.Context(), tasks[len(tasks)-1].UPID, 1, 0)
	testutil.Must(t, err)
	for _, line := range lines {
		log = append(log, strings.TrimPrefix(n.Mask(line.T), "YYYY-MM-DD hh:mm:ss "))
	}
	return log
}

func wantBulkLog(t *testing.T, n *demotest.Node, want ...string) {
	t.Helper()
	if diff := cmp.Diff(want, bulkLog(t, n)); diff != "" {
		t.Errorf("task log (-want +got):\n%s", diff)
	}
}

// bootPaused starts guest 100 and pauses it without a task.
func bootPaused(t *testing.T, n *demotest.Node) {
	n.Boot(100)
	monitor := testutil.Value(n.Processes.QEMU(100).Dial(t.Context()))(t)
	defer monitor.Close()
	testutil.Must(t, monitor.Execute(t.Context(), "stop", nil, nil))
}

func TestABulkActionFollowsTheStartupOrder(t *testing.T) {
	for _, c := range []struct {
		action, status string
		calls          []string
		duration       time.Duration
	}{
		{"start", "stopped", []string{"Power.Start 202", "Power.Start 201", "Power.Start 200"}, 30 * time.Second},
		{"shutdown", "running", []string{
			"Power.Shutdown 200 Timeout:3m0s Force:true", "Power.Shutdown 201 Timeout:9s Force:true",
			"Power.Shutdown 202 Timeout:3m0s Force:true",
		}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := demotest.New(t)
			n.NeedQEMU()
			n.PlanOnly = true
			for i, startup := range []string{"up=99", "order=2,down=9", "order=1,up=30"} {
				id := model.VMID(200 + i)
				n.Put(model.GuestConfigKey("n1", id), "startup: "+startup+"\n")
				if c.status == "running" {
					testutil.Must(t, n.Start(id))
				}
			}
			began := time.Now()
			sendAs(serverWithACL(t, n, ""), access.Root, "POST", "/cluster/bulk-action/guest/"+c.action,
				"vms=200&vms=201&vms=202")
			n.Settle()
			if !slices.Equal(n.Calls(), c.calls) || time.Since(began).Truncate(10*time.Second) != c.duration {
				t.Errorf("%s: %q in %s, want %q in %s", c.action, n.Calls(), time.Since(began), c.calls, c.duration)
			}
		})
	}
}

func TestABulkActionContinuesAfterFailuresAndThenFails(t *testing.T) {
	n := demotest.New(t)
	bootPaused(t, n)
	n.Processes.QEMU(100).Handle("cont", func(json.RawMessage) (any, error) { return nil, errors.New("out of luck") })
	n.Put(model.GuestConfigKey("n1", 104), "name: secret\n")
	n.SetOnline("n2")
	srv := serverWithACL(t, n, "acl:1:/vms:joe@pve:PVEVMUser:\nacl:1:/vms/104:joe@pve:NoAccess:\n")
	const path = "/cluster/bulk-action/guest/start"
	sendAs(srv, "joe@pve", "POST", path, "max-workers=1&vms=100&vms=101&vms=102&vms=103&vms=104")
	wantBulkLog(t, n,
		"guest 100 (web): failed: cont of guest 100: QMP cont: out of luck",
		"guest 101 (db): started",
		"guest 102 (mail): failed: node 'n2' is not responding: "+model.ErrUnavailable.Error(),
		"guest 103: failed: it does not exist",
		"guest 104: failed: Permission check failed (/vms/104, VM.PowerMgmt)",
		"TASK ERROR: 4 of 5 guests failed (100, 102, 103, 104); see the task log")
	if got := sendAs(srv, "joe@pve", "POST", path, "vms=104").Code; got != http.StatusForbidden {
		t.Errorf("only forbidden guests: status %d, want 403", got)
	}
}

func TestABulkActionNeedsThePrivilegesOfTheSingleRequest(t *testing.T) {
	n := demotest.New(t)
	n.Boot(100)
	srv := serverWithACL(t, n, "acl:1:/vms/100:joe@pve:PVEVMUser:\n")
	sendAs(srv, "joe@pve", "POST", "/nodes/n1/suspendall", "")
	wantBulkLog(t, n, "guest 100 (web): failed: Permission check failed (/vms/100, VM.Config.Disk)",
		"TASK ERROR: 1 of 1 guests failed (100); see the task log")
}

func TestABulkActionReachesOtherNodesAsTheCallingUser(t *testing.T) {
	srv, n := nodeWithUsers(t, "user:joe@pve:1:\nacl:1:/vms/102:joe@pve:PVEVMUser:\n")
	n2 := n.StartMember("n2", server.Options{})
	n2.Boot(102)
	sendAs(srv.Config.Handler, "joe@pve", "POST", "/cluster/bulk-action/guest/shutdown", "force-stop=0")
	wantBulkLog(t, n, "guest 102 (mail): shut down", "TASK OK")
	tasks := testutil.Value(n2.Backend.Tasks.ListTasks(t.Context()))(t)
	if len(tasks) != 1 || tasks[0].User != "joe@pve" ||
		!slices.Equal(n2.Calls(), []string{"Power.Shutdown 102 Timeout:3m0s"}) {
		t.Errorf("n2 has the tasks %+v after %q", tasks, n2.Calls())
	}
}

// reportedAddresses has an address of guest 100 that only its guest agent knows.
type reportedAddresses struct{}

func (reportedAddresses) GuestAddresses(context.Context) []api.GuestAddresses {
	return []api.GuestAddresses{
		{
			VMID: 100, MACs: []string{"BC:24:11:00:00:01"}, IPs: []string{"10.0.0.5"},
			Reported: []string{"10.0.0.5", "2001:db8::5"},
		},
		{VMID: 101, MACs: []string{"BC:24:11:00:00:02"}},
	}
}

func TestAddressesFromTheGuestAgentNeedTheAgentPrivilege(t *testing.T) {
	for privileges, ips := range map[string]string{
		"VM.Audit": `"10.0.0.5"`, "VM.Audit,VM.GuestAgent.Audit": `"10.0.0.5","2001:db8::5"`,
	} {
		n := demotest.New(t)
		n.Backend.Addresses = reportedAddresses{}
		srv := serverWithACL(t, n, "role:Look:"+privileges+":\nacl:1:/vms/100:joe@pve:Look:\n")
		got := sendAs(srv, "joe@pve", "GET", "/sauh/guests/addresses", "").Body.String()
		if want := `{"data":[{"vmid":100,"macs":["BC:24:11:00:00:01"],"ips":[` + ips + `]}]}`; got != want {
			t.Errorf("with %s: got %s, want %s", privileges, got, want)
		}
	}
}

func TestCreatingAnHAManagedGuestNeedsTheHAPrivilege(t *testing.T) {
	srv := serverWithACL(t, demotest.New(t), "acl:1:/vms:joe@pve:PVEVMAdmin:\n")
	for form, want := range map[string]int{"ha-managed=0": http.StatusOK, "ha-managed=1": http.StatusForbidden} {
		if got := sendAs(srv, "joe@pve", "POST", "/nodes/n1/qemu", "vmid=200&"+form); got.Code != want {
			t.Errorf("%s: status %d, want %d: %s", form, got.Code, want, got.Body)
		}
	}
}

func TestTheResourceListShowsThatAGuestIsPaused(t *testing.T) {
	n := demotest.New(t)
	bootPaused(t, n)
	got := sendAs(serverWithACL(t, n, ""), access.Root, "GET", "/cluster/resources?type=vm", "").Body.String()
	if strings.Count(got, `"qmpstatus"`) != 1 || !strings.Contains(got, `"qmpstatus":"paused"`) {
		t.Errorf("want qmpstatus for only the paused guest: %s", got)
	}
}

func TestBulkActionRechecksGuestStateBeforeActing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := demotest.New(t)
		n.NeedQEMU()
		n.Put(model.GuestConfigKey("n1", 200), "startup: order=1,up=30\n")
		n.Put(model.GuestConfigKey("n1", 201), "memory: 64\n")
		testutil.Must(t, n.Start(201))
		sendAs(serverWithACL(t, n, ""), access.Root, "POST", "/cluster/bulk-action/guest/start", "vms=200&vms=201")
		time.Sleep(10 * time.Second) // the job is in the startup delay
		n.Stop(201)
		n.Settle()
		if want := []string{"Power.Start 200", "Power.Start 201"}; !slices.Equal(n.Calls(), want) {
			t.Errorf("got %q, want %q", n.Calls(), want)
		}
	})
}

package server_test

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/apitest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

func TestGuestHardwareEndpoints(t *testing.T) {
	transcript(t, "guesthardware", apitest.New(), `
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
GET /nodes/n1/qemu/100/feature?feature=copy&snapname=before
GET /nodes/n1/qemu/100/feature?feature=backup
GET /nodes/n1/qemu/102/feature?feature=copy
GET /sauh/guests/addresses
POST /nodes/n1/qemu vmid=200&ha-managed=1&start=1
`)
}

func TestBulkEndpoints(t *testing.T) {
	transcript(t, "bulk", apitest.New(), `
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
POST /nodes/n1/migrateall target=n3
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
func serverWithACL(t *testing.T, f *apitest.Fake, lines string) http.Handler {
	t.Helper()
	config, warnings := access.Parse([]byte("user:joe@pve:1:\n" + lines))
	if len(warnings) > 0 {
		t.Fatal(warnings)
	}
	b := f.Backend()
	b.Access = settled{b.Access, &access.Book{Config: config}}
	return server.New(b, server.Options{})
}

// wantBulkLog compares the log of the first task, without the line that the fake begins it with.
func wantBulkLog(t *testing.T, f *apitest.Fake, want ...string) {
	t.Helper()
	if diff := cmp.Diff(want, f.Logs[f.Tasks[0].UPID][1:]); diff != "" {
		t.Errorf("task log (-want +got):\n%s", diff)
	}
}

func TestABulkActionFollowsTheStartupOrder(t *testing.T) {
	for _, c := range []struct {
		action, status string
		calls          []string
		takes          time.Duration
	}{
		{"start", "stopped", []string{"Power.Start 202", "Power.Start 201", "Power.Start 200"}, 30 * time.Second},
		{"shutdown", "running", []string{
			"Power.Shutdown 200 3m0s force", "Power.Shutdown 201 9s force", "Power.Shutdown 202 3m0s force",
		}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := apitest.New()
			f.Guests = nil
			for i, startup := range []string{"up=99", "order=2,down=9", "order=1,up=30"} {
				id := model.VMID(200 + i)
				f.Guests = append(f.Guests, model.Guest{VMID: id, Node: "n1", Status: c.status})
				f.Configs[id] = api.GuestConfig{Values: map[string]string{"startup": startup}}
			}
			began := time.Now()
			sendAs(serverWithACL(t, f, ""), access.Root, "POST", "/cluster/bulk-action/guest/"+c.action, "")
			if !slices.Equal(f.Calls(), c.calls) || time.Since(began) != c.takes {
				t.Errorf("%s: %q in %s, want %q in %s", c.action, f.Calls(), time.Since(began), c.calls, c.takes)
			}
		})
	}
}

func TestABulkActionContinuesAfterFailuresAndThenFails(t *testing.T) {
	f := apitest.New()
	f.Guests[0].QMPStatus = "paused"
	f.Guests = append(f.Guests, model.Guest{VMID: 104, Node: "n1", Status: "stopped", Name: "secret"})
	f.TaskFails["qmresume"] = "QEMU is not responding"
	srv := serverWithACL(t, f, "acl:1:/vms:joe@pve:PVEVMUser:\nacl:1:/vms/104:joe@pve:NoAccess:\n")
	const path = "/cluster/bulk-action/guest/start"
	sendAs(srv, "joe@pve", "POST", path, "max-workers=1&vms=100&vms=101&vms=102&vms=103&vms=104")
	wantBulkLog(t, f,
		"guest 100 (web): failed: QEMU is not responding",
		"guest 101 (db): started",
		"guest 102 (mail): failed: node 'n2' is not responding: connect to both addresses: "+model.ErrUnavailable.Error(),
		"guest 103: failed: it does not exist",
		"guest 104: failed: Permission check failed (/vms/104, VM.PowerMgmt)",
		"TASK ERROR: 4 of 5 guests failed (100, 102, 103, 104); see the task log")
	if got := sendAs(srv, "joe@pve", "POST", path, "vms=104").Code; got != http.StatusForbidden {
		t.Errorf("only forbidden guests: status %d, want 403", got)
	}
}

func TestABulkActionNeedsThePrivilegesOfTheSingleRequest(t *testing.T) {
	f := apitest.New()
	srv := serverWithACL(t, f, "acl:1:/vms/100:joe@pve:PVEVMUser:\n")
	sendAs(srv, "joe@pve", "POST", "/nodes/n1/suspendall", "")
	wantBulkLog(t, f, "guest 100 (web): failed: Permission check failed (/vms/100, VM.Config.Disk)",
		"TASK ERROR: 1 of 1 guests failed (100); see the task log")
}

// nodeStub answers like a node on which every task succeeds, and records the requests with their users.
type nodeStub struct{ requests []string }

func (n *nodeStub) RoundTrip(r *http.Request) (*http.Response, error) {
	form, _ := io.ReadAll(r.Body)
	request := r.Header.Get("Sauh-User") + " " + r.Method + " " + r.URL.RequestURI() + " " + string(form)
	n.requests = append(n.requests, strings.TrimSpace(request))
	body := `{"data":"UPID:n2:1"}`
	if r.Method == http.MethodGet {
		body = `{"data":{"status":"stopped","exitstatus":"OK"}}`
	}
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(body))}, nil
}

func TestABulkActionReachesOtherNodesAsTheCallingUser(t *testing.T) {
	f, n2 := apitest.New(), &nodeStub{}
	f.Transports["n2"] = n2
	srv := serverWithACL(t, f, "acl:1:/vms/102:joe@pve:PVEVMUser:\n")
	sendAs(srv, "joe@pve", "POST", "/cluster/bulk-action/guest/shutdown", "force-stop=0")
	wantBulkLog(t, f, "guest 102 (mail): shut down", "TASK OK")
	want := []string{
		"joe@pve POST /api2/json/nodes/n2/qemu/102/status/shutdown timeout=180",
		"joe@pve GET /api2/json/nodes/n2/tasks/UPID:n2:1/status",
	}
	if diff := cmp.Diff(want, n2.requests); diff != "" {
		t.Error(diff)
	}
}

func TestAddressesFromTheGuestAgentNeedTheAgentPrivilege(t *testing.T) {
	for privileges, ips := range map[string]string{
		"VM.Audit": `"10.0.0.5"`, "VM.Audit,VM.GuestAgent.Audit": `"10.0.0.5","2001:db8::5"`,
	} {
		srv := serverWithACL(t, apitest.New(), "role:Look:"+privileges+":\nacl:1:/vms/100:joe@pve:Look:\n")
		got := sendAs(srv, "joe@pve", "GET", "/sauh/guests/addresses", "").Body.String()
		if want := `{"data":[{"vmid":100,"macs":["BC:24:11:00:00:01"],"ips":[` + ips + `]}]}`; got != want {
			t.Errorf("with %s: got %s, want %s", privileges, got, want)
		}
	}
}

func TestCreatingAnHAManagedGuestNeedsTheHAPrivilege(t *testing.T) {
	srv := serverWithACL(t, apitest.New(), "acl:1:/vms:joe@pve:PVEVMAdmin:\n")
	for form, want := range map[string]int{"ha-managed=0": http.StatusOK, "ha-managed=1": http.StatusForbidden} {
		if got := sendAs(srv, "joe@pve", "POST", "/nodes/n1/qemu", "vmid=200&"+form); got.Code != want {
			t.Errorf("%s: status %d, want %d: %s", form, got.Code, want, got.Body)
		}
	}
}

func TestTheResourceListShowsThatAGuestIsPaused(t *testing.T) {
	f := apitest.New()
	f.Guests[0].QMPStatus = "paused"
	got := sendAs(serverWithACL(t, f, ""), access.Root, "GET", "/cluster/resources?type=vm", "").Body.String()
	if strings.Count(got, `"qmpstatus"`) != 1 || !strings.Contains(got, `"qmpstatus":"paused"`) {
		t.Errorf("want qmpstatus for only the paused guest: %s", got)
	}
}

func TestABulkActionActsOnTheStateAtEachGuestsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := apitest.New()
		f.Guests = []model.Guest{{VMID: 200, Node: "n1", Status: "stopped"}, {VMID: 201, Node: "n1", Status: "running"}}
		f.Configs[200] = api.GuestConfig{Values: map[string]string{"startup": "order=1,up=30"}}
		srv := serverWithACL(t, f, "")
		var done sync.WaitGroup
		done.Go(func() { sendAs(srv, access.Root, "POST", "/cluster/bulk-action/guest/start", "") })
		synctest.Wait() // the job is in the startup delay
		f.Guests[1].Status = "stopped"
		f.Calls() // its lock orders the change before the job's next read
		done.Wait()
		if want := []string{"Power.Start 200", "Power.Start 201"}; !slices.Equal(f.Calls(), want) {
			t.Errorf("got %q, want %q", f.Calls(), want)
		}
	})
}

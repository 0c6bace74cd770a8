package server_test

import (
	"fmt"
	"net/url"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/core/model"
)

// These tests try to escalate from a user with few privileges.

const hostileToken = "Authorization: PVEAPIToken=joe@pve!tk=" + tokenSecret

func TestCDROMPrivilegeCannotRemoveDisk(t *testing.T) {
	srv, n, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nacl:1:/vms/100:joe@pve:PVEVMUser:\n"+
		"acl:1:/storage/nas:joe@pve:PVEDatastoreUser:\n")
	n.Put(model.GuestConfigKey("n1", 100), "ide0: nas:100/vm-100-disk-0.qcow2\nide2: none,media=cdrom\n")
	const disk = "403 Permission check failed (/vms/100, VM.Config.Disk)"
	for form, want := range map[string]string{
		"ide2=nas:iso/a.iso,media=cdrom":    "200 OK",
		"ide3=none,media=cdrom":             "200 OK",
		"ide0=none,media=cdrom":             disk,
		"ide0=none":                         disk,
		"cdrom=nas:100/vm-100-disk-0.qcow2": disk,
		"cdrom=nas:iso/a.iso,media=cdrom":   "200 OK",
		"ide2=cdrom,media=cdrom":            "403 Permission check failed (/, Sys.Console)",
		"ide2=/etc/shadow,media=cdrom": "403 Permission check failed (only root can pass " +
			"arbitrary filesystem paths)",
		"ide2=nas:200/vm-200-disk-0.qcow2,media=cdrom": "403 Permission check failed (/vms/200, " +
			"VM.Config.Disk)",
		"ide2=nas:100/../200/vm-200-disk-0.qcow2,media=cdrom": "403 Permission check failed (/storage/nas, " +
			"Datastore.Allocate)",
		"ide2=nas:iso/../../images/200/vm-200.iso,media=cdrom": "403 Permission check failed (/storage/nas, " +
			"Datastore.Allocate)",
		"ide2=/etc/a=b,media=cdrom": "403 Permission check failed (only root can pass " +
			"arbitrary filesystem paths)",
		"ide2=nas:200/vm-200-a=b.raw,media=cdrom": "403 Permission check failed (/vms/200, " +
			"VM.Config.Disk)",
		"ide2=file=nas:200/vm-200-disk-0.qcow2,media=cdrom": "403 Permission check failed (/vms/200, " +
			"VM.Config.Disk)",
		"ide2=media=cdrom,nas:200/vm-200-disk-0.qcow2": "403 Permission check failed (/vms/200, " +
			"VM.Config.Disk)",
		"ide2=nas:0,import-from=/etc/shadow,media=cdrom": "403 Permission check failed (only root can pass " +
			"arbitrary filesystem paths)",
		"ide2=nas:iso/a.iso,media=cdrom&delete=ide0": disk,
		"ide2=nas:iso/a.iso,media=cdrom&args=-device%20x": "403 Permission check failed (only root can set " +
			"'args' config)",
		"ide2=nas:iso/a.iso,media=cdrom&revert=hookscript": "403 Permission check failed (only root can set " +
			"'hookscript' config)",
		"ide2=nas:iso/a.iso,media=cdrom&skiplock=1": "403 Permission check failed (user != root@pam)",
		"ide2=nas:iso/a.iso,media=cdrom&vmid=101":   "400 ",
		"ide2=nas:iso/a.iso,media=cdrom&node=n2":    "400 ",
		"serial0=/dev/sda,media=cdrom": "403 Permission check failed (only root can set " +
			"'serial0' config)",
		"vga=none": "403 Permission check failed (/vms/100, " +
			"VM.Config.HWType)",
		"description=none": "403 Permission check failed (/vms/100, " +
			"VM.Config.Options)",
		"name=x,media=cdrom": "403 Permission check failed (/vms/100, " +
			"VM.Config.Options)",
		"usb0=host=1-1,media=cdrom": "403 Permission check failed (only root can set " +
			"'usb0' config)",
		"virtio0=nas:100/vm-100-disk-0.qcow2,media=disk,size=1G": disk,
	} {
		for _, method := range []string{"PUT", "POST"} {
			if r := doRequest(t, srv, method+" /nodes/n1/qemu/100/config "+form,
				hostileToken); !strings.HasPrefix(r.status, want) {
				t.Errorf("%s %s: got %s, want %s", method, form, r.status, want)
			}
		}
	}
}

func TestGuestConfigCannotDelayOtherGuests(t *testing.T) {
	srv, _, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\npool:mine:::\n"+
		"acl:1:/vms/100:joe@pve:PVEVMAdmin:\nacl:1:/pool/mine:joe@pve:PVEVMAdmin:\n")
	const start = "403 Permission check failed (/, Sys.Modify)"
	for line, want := range map[string]string{
		"PUT /nodes/n1/qemu/100/config startup=order=1,up=86400":      start,
		"PUT /nodes/n1/qemu/100/config delete=startup":                start,
		"POST /nodes/n1/qemu vmid=200&pool=mine&startup=down=86400":   start,
		"POST /nodes/n1/qemu vmid=200&pool=mine&onboot=1&memory=2048": "200 OK",
		"PUT /nodes/n1/qemu/100/config hugepages=2": "403 Permission check failed (only root can " +
			"set 'hugepages' config)",
		"PUT /nodes/n1/qemu/100/config keephugepages=1": "403 Permission check failed (only root can " +
			"set 'keephugepages' config)",
	} {
		if r := doRequest(t, srv, line, hostileToken); !strings.HasPrefix(r.status, want) {
			t.Errorf("%s: got %s, want %s", line, r.status, want)
		}
	}
}

func TestCloneNeedsBridgePrivilege(t *testing.T) {
	srv, n, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nacl:1:/vms:joe@pve:PVEVMAdmin:\n"+
		"acl:1:/storage:joe@pve:PVEDatastoreUser:\n"+
		"acl:1:/sdn/zones/localnetwork/vmbr0:joe@pve:PVESDNUser:\n")
	for nic, want := range map[string]string{
		"virtio=BC:24:11:00:00:01,bridge=vmbr0": "200 OK",
		"virtio=BC:24:11:00:00:01,bridge=vmbr9": "403 Permission check failed (/sdn/zones/localnetwork/vmbr9, SDN.Use)",
	} {
		n.Put(model.GuestConfigKey("n1", 100), "net0: "+nic+"\n")
		if r := doRequest(t, srv, "POST /nodes/n1/qemu/100/clone newid=300", hostileToken); r.status != want {
			t.Errorf("%s: got %s, want %s", nic, r.status, want)
		}
	}
}

func TestNICNeedsVLANPrivilege(t *testing.T) {
	const on = "acl:1:/sdn/zones/localnetwork/"
	srv, _, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nacl:1:/vms:joe@pve:PVEVMAdmin:\n"+
		on+"vmbr0:joe@pve:PVESDNUser:\n"+on+"vmbr0/66:joe@pve:NoAccess:\n"+on+"vmbr1/5:joe@pve:PVESDNUser:\n")
	for nic, want := range map[string]string{
		"virtio,bridge=vmbr0":        "200 OK",
		"virtio,bridge=vmbr0,tag=65": "200 OK",
		"virtio,bridge=vmbr0,tag=66": "403 Permission check failed (/sdn/zones/localnetwork/vmbr0/66, " +
			"SDN.Use)",
		"virtio,bridge=vmbr0,tag=5,trunks=60-70": "403 Permission check failed (/sdn/zones/localnetwork/vmbr0/66, " +
			"SDN.Use)",
		"virtio,bridge=vmbr0,trunks=1-65;67-4094": "200 OK",
		"virtio,bridge=vmbr1,tag=5":               "200 OK",
		"virtio,bridge=vmbr1": "403 Permission check failed (/sdn/zones/localnetwork/vmbr1, " +
			"SDN.Use)",
		"virtio,bridge=vmbr1,trunks=5": "403 Permission check failed (/sdn/zones/localnetwork/vmbr1, " +
			"SDN.Use)",
		"virtio,bridge=vmbr1,tag=6": "403 Permission check failed (/sdn/zones/localnetwork/vmbr1/6, " +
			"SDN.Use)",
		"virtio":                           "403 Permission check failed (/sdn/zones/localnetwork, SDN.Use)",
		"virtio,bridge=vmbr0,bridge=vmbr9": "400 ",
	} {
		if r := doRequest(t, srv, "PUT /nodes/n1/qemu/100/config net0="+url.QueryEscape(nic),
			hostileToken); !strings.HasPrefix(r.status, want) {
			t.Errorf("%s: got %s, want %s", nic, r.status, want)
		}
	}
}

func TestMissingPoolGrantsNothingOnNewGuest(t *testing.T) {
	srv, n, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nacl:1:/vms/100:joe@pve:PVETemplateUser:\n"+
		"acl:1:/pool:joe@pve:PVEVMAdmin:\nacl:1:/storage:joe@pve:PVEDatastoreUser:\n")
	for _, pool := range []string{"", "&pool=", "&pool=0", "&pool=mine"} {
		if r := doRequest(t, srv, "POST /nodes/n1/qemu/100/clone newid=300"+pool,
			hostileToken); strings.HasPrefix(r.status, "200") {
			t.Errorf("%q: %s", pool, r.status)
		}
	}
	if calls := n.Calls(); len(calls) > 0 {
		t.Errorf("cloned: %q", calls)
	}
}

// The CLI uses this list to find guests, and waits for tasks.
func TestSingleGuestUserSeesOwnGuestAndTasks(t *testing.T) {
	srv, _, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nacl:1:/vms/100:joe@pve:PVEVMUser:\n")
	if r := doRequest(t, srv, "GET /sauh/guests", hostileToken); r.status != "200 OK" ||
		!strings.Contains(r.body, `"vmid":100`) || strings.Count(r.body, `"vmid"`) != 1 {
		t.Errorf("%s: %s", r.status, r.body)
	}
}

func TestDiskResizeNeedsAllocateSpace(t *testing.T) {
	srv, n, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nacl:1:/vms/100:joe@pve:PVEVMAdmin:\n"+
		"acl:1:/storage/nas:joe@pve:PVEDatastoreUser:\n")
	n.Put(model.GuestConfigKey("n1", 100),
		"scsi0: nas:100/vm-100-disk-0.qcow2,size=1G\nscsi1: ssd:vm-100-disk-1,size=1G\n")
	for disk, want := range map[string]string{
		"scsi0": "200 OK", "scsi1": "403 Permission check failed (/storage/ssd, Datastore.AllocateSpace)",
	} {
		if r := doRequest(t, srv, "PUT /nodes/n1/qemu/100/resize size=%2B1G&disk="+disk,
			hostileToken); r.status != want {
			t.Errorf("%s: got %s, want %s", disk, r.status, want)
		}
	}
}

func TestPowerPrivilegeCannotFillStorage(t *testing.T) {
	srv, _, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nacl:1:/vms/100:joe@pve:PVEVMUser:\n"+
		"user:ann@pve:1:\ntoken:ann@pve!tk:0:0:\nacl:1:/vms/100:ann@pve:PVEVMAdmin:\n"+
		"acl:1:/storage/nas:ann@pve:PVEDatastoreUser:\n")
	for _, tc := range []struct{ user, form, want string }{
		{"joe", "", "200 OK"},
		{"joe", "todisk=1", "403 Permission check failed (/vms/100, VM.Config.Disk)"},
		{"joe", "todisk=1&statestorage=nas", "403 Permission check failed (/vms/100, VM.Config.Disk)"},
		{"ann", "todisk=1&statestorage=nas", "200 OK"},
		{"ann", "todisk=1&statestorage=ssd", "403 Permission check failed (/storage/ssd, Datastore.AllocateSpace)"},
	} {
		r := doRequest(t, srv, "POST /nodes/n1/qemu/100/status/suspend "+tc.form,
			"Authorization: PVEAPIToken="+tc.user+"@pve!tk="+tokenSecret)
		if r.status != tc.want {
			t.Errorf("%s, %s: got %s, want %s", tc.user, tc.form, r.status, tc.want)
		}
	}
}

func TestTokenNamedUploadNeedsCSRFToken(t *testing.T) {
	srv, n, _ := newAuthServer(t, joe)
	cookie, csrf := login(t, srv, "joe@pve", "joes password")
	const line = "POST /access/users/joe@pve/token/upload"
	if r := doRequest(t, srv, line, cookie); r.status != "401 Permission denied - invalid csrf token" {
		t.Errorf("without the CSRF token: %s", r.status)
	}
	if r := doRequest(t, srv, line, cookie, csrf); r.status != "200 OK" ||
		n.Users().Users["joe@pve"].Tokens["upload"] == nil {
		t.Errorf("with it: %s", r.status)
	}
}

// Names appear in status lines and in the headers of forwarded requests.
func TestNamesCannotInjectHTTPHeaders(t *testing.T) {
	srv := serve(t, demotest.New(t))
	const injection = "x%0d%0aSet-Cookie:%20PVEAuthCookie=stolen%0d%0a%0d%0a<script>"
	for _, line := range []string{
		"GET /" + injection, "GET /nodes/" + injection + "/status", "GET /nodes/n1/storage/" + injection + "/content",
		"GET /nodes/n1/qemu/100/config?snapshot=" + injection,
		"GET /pools/" + injection, "GET /access/roles/" + injection, "GET /nodes/n1/tasks/" + injection + "/log",
		"GET /version?" + injection + "=1",
		"DELETE /nodes/n1/storage/nas/content/" + injection, "PUT /access/users/" + injection + " comment=x",
		"POST /access/ticket username=" + injection + "&password=x",
	} {
		method, rest, _ := strings.Cut(line, " ")
		path, form, _ := strings.Cut(rest, " ")
		got := raw(t, srv,
			fmt.Sprintf("%s /api2/json%s HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s",
				method, path, len(form), form))
		if head, _, _ := strings.Cut(got, "\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 ") ||
			strings.Contains(head, "\nSet-Cookie") {
			t.Errorf("%s: %s", line, head)
		}
	}
}

func TestUnauthenticatedBodyIsLimited(t *testing.T) {
	srv, _, _ := newAuthServer(t, joe)
	if r := doRequest(t, srv, "POST /access/ticket username=joe@pve&password="+strings.Repeat("x",
		100<<10)); !strings.HasPrefix(r.status, "400 read the request body: http: request body too large") {
		t.Errorf("a long login: %s", r.status)
	}
	if r := doRequest(t, srv,
		"PUT /access/users/joe@pve comment="+strings.Repeat("x", 100<<10)); r.status != "401 No ticket" {
		t.Errorf("anything else: %s", r.status)
	}
}

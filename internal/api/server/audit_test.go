package server_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil/golden"
)

func TestAuditLogRecordsChangesWithoutSecrets(t *testing.T) {
	srv, _, log := newAuthServer(t, "user:joe@pve:1:0::::::\nuser:ann@pve:1:0::::::\nacl:1:/:joe@pve:Administrator:\n")
	cookie, csrf := login(t, srv, "joe@pve", "joes password")
	for _, tc := range []struct{ line, want string }{
		{
			"PUT /access/acl path=/vms/100&roles=PVEVMUser&users=ann@pve,joe@pve&propagate=0",
			"path=/api2/json/access/acl result=OK with.path=/vms/100 with.propagate=0 with.roles=PVEVMUser " +
				"with.users=ann@pve,joe@pve\n",
		},
		{
			"POST /access/users userid=bob@pve&password=geheim123&comment=geheim",
			"path=/api2/json/access/users result=OK with.userid=bob@pve with.hidden=comment,password\n",
		},
		{
			"POST /nodes/n1/qemu/101/config cores=2&cipassword=geheim",
			"path=/api2/json/nodes/n1/qemu/101/config result=OK with.cores=2 with.hidden=cipassword\n",
		},
		{
			"POST /nodes/n1/qemu/101/config net0=virtio,bridge=vmbr0&scsi0=nas:4&hookscript=nas:snippets/a.sh&args=-S",
			`with.args=-S with.hookscript=nas:snippets/a.sh with.net0="virtio,bridge=vmbr0" with.scsi0=nas:4` + "\n",
		},
		{
			"PUT /cluster/options ha=shutdown_policy=migrate&crs=ha=static&migration=type=secure",
			`with.crs="ha=static" with.ha="shutdown_policy=migrate" with.migration="type=secure"` + "\n",
		},
		{
			"POST /nodes/n1/qemu/101/config passwrod=geheim&cores=1",
			`result="Parameter verification failed." with.cores=1` + "\n",
		},
		{
			"POST /nodes/n1/qemu/101/agent/file-write file=/x&content=geheim",
			"path=/api2/json/nodes/n1/qemu/101/agent/file-write result=",
		},
		{"POST /pools poolid=" + strings.Repeat("x", 900), "with.poolid=" + strings.Repeat("x", 200) + "…\n"},
	} {
		doRequest(t, srv, tc.line, cookie, csrf)
		if !strings.Contains(log.String(), tc.want) {
			t.Errorf("%s: no %q in\n%s", tc.line, tc.want, log)
		}
	}
	if strings.Contains(log.String(), "geheim") {
		t.Errorf("a secret is in the log:\n%s", log)
	}
}

func TestAuditLogRecordsLogins(t *testing.T) {
	srv, _, log := newAuthServer(t, joe)
	login(t, srv, "joe@pve", "joes password")
	if want := "msg=audit user=joe@pve from=127.0.0.1 method=POST path=/api2/json/access/ticket " +
		"result=OK\n"; !strings.Contains(log.String(), want) {
		t.Errorf("no %q in\n%s", want, log)
	}
	log.Reset()
	doRequest(t, srv, "POST /access/ticket username=joe@pve&password=wrong")
	if want := `msg=audit user="" from=127.0.0.1 method=POST path=/api2/json/access/ticket result="authentication ` +
		`failure"`; !strings.Contains(log.String(), want) {
		t.Errorf("no %q in\n%s", want, log)
	}
}

// A new parameter is logged unless it is marked with rest.Secret. After -update, check that none can contain a secret.
func TestAuditedParametersMatchGoldenFile(t *testing.T) {
	golden.Check(t, "testdata/audit.txt", server.AuditedParameters())
}

func TestAuditLogRecordsRefusedRequests(t *testing.T) {
	srv, n, log := newAuthServer(t, joe)
	cookie, csrf := login(t, srv, "joe@pve", "joes password")
	const start = "POST /nodes/n1/qemu/101/status/start"
	doRequest(t, srv, start)
	doRequest(t, srv, start, cookie+"x")
	if strings.Contains(log.String(), "status/start") {
		t.Errorf("unauthenticated clients can fill the log:\n%s", log)
	}
	for _, tc := range []struct {
		line, want string
		headers    []string
		fails      error
	}{
		{start, `status/start result="Permission denied - invalid csrf token"`, []string{cookie}, nil},
		{start, `status/start result="cluster not ready - no quorum? `, []string{cookie, csrf}, model.ErrNoQuorum},
		{
			"POST /sauh/cluster/key", `cluster/key result="Permission check failed (user != root@pam)"`,
			[]string{cookie, csrf},
			nil,
		},
		{
			"POST /nodes/n1/qemu/101/status/stop a=%zz", `status/stop result="the parameters are not form-encoded: `,
			[]string{cookie, csrf},
			nil,
		},
		{
			"POST /nodes/n1/qemu/101/status/reset a=1", `status/reset result="Parameter verification failed."`,
			[]string{cookie, csrf},
			nil,
		},
	} {
		n.Fail("Power.Start", tc.fails)
		doRequest(t, srv, tc.line, tc.headers...)
		if want := "msg=audit user=joe@pve from=127.0.0.1 method=POST path=/api2/json/"; !strings.Contains(log.String(),
			want) || !strings.Contains(log.String(), tc.want) {
			t.Errorf("%s: no %q in\n%s", tc.line, tc.want, log)
		}
	}
}

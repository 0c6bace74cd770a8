package doctor

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/cluster/certs"
	core "sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/ha/health"
)

// probedDir is the environment variable that makes the test binary a child that probes that directory.
const probedDir = "SAUH_DOCTOR_TEST_DIR"

func TestMain(m *testing.M) {
	if dir := os.Getenv(probedDir); dir != "" {
		if health.Serve(os.Stdin, os.Stdout, func(context.Context) error {
			return health.ProbeDir(dir, "doctor")
		}) != nil {
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestExamineTimesOutAndListsFailedChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, hangs := time.Now(), make(chan struct{})
		n := Examine(t.Context(), Timeout, []Check{
			{"the disk", func(context.Context) (func(*core.Node), error) { <-hangs; return nil, nil }},
			{"the clock", func(context.Context) (func(*core.Node), error) { return nil, errors.New("there is none") }},
			{"KSM", func(context.Context) (func(*core.Node), error) {
				return func(n *core.Node) { n.KSM = &core.KSM{Available: true} }, nil
			}},
		})
		want := core.Node{
			KSM: &core.KSM{Available: true}, Unchecked: []core.Unchecked{
				{What: "the disk", Why: "no response within 6s"}, {What: "the clock", Why: "there is none"},
			},
		}
		if diff := cmp.Diff(want, n); diff != "" {
			t.Error(diff)
		}
		if took := time.Since(began); took > Timeout+time.Second {
			t.Errorf("took %s", took)
		}
		close(hangs)
	})
}

func TestChronyReportsSyncState(t *testing.T) {
	for report, want := range map[string]core.Clock{
		"C0A80001,192.168.0.1,3,1767323045.1,0.000001,0.000002,0.00001,-7.1,0.0,0.02,0.001,0.0005,64.2,Normal\n": {
			By: "chrony", Synchronized: true, Status: "normal",
		},
		"7F7F0101,,0,0.0,0.0,0.0,0.0,0.0,0.0,0.0,1.0,1.0,0.0,Not synchronised\n": {
			By: "chrony", Status: "not synchronised",
		},
	} {
		if diff := cmp.Diff(want, chrony(report)); diff != "" {
			t.Error(diff)
		}
	}
}

func TestNodeCertificateIsVerified(t *testing.T) {
	dir := t.TempDir()
	m := Machine{
		Name: "n1", CA: filepath.Join(dir, "ca.pem"), Cert: filepath.Join(dir, "node.pem"),
		Key: filepath.Join(dir, "node.key"),
	}
	seen := func() core.Certificate {
		t.Helper()
		record, err := m.certificate(t.Context())
		must(t, err)
		var n core.Node
		record(&n)
		return n.Certificates[0]
	}
	if c := seen(); c.Invalid == "" {
		t.Errorf("a missing certificate is reported as valid: %+v", c)
	}
	ca, err := certs.NewCA("demo", time.Now())
	must(t, err)
	own, err := ca.Issue("n1", []string{"10.0.0.1"}, time.Now())
	must(t, err)
	must(t, own.Save(m.Cert, m.Key))
	must(t, os.WriteFile(m.CA, certs.EncodeCert(ca.Cert), 0o600))
	if c := seen(); c.Invalid != "" || !c.Expires.Equal(own.Cert.NotAfter) {
		t.Errorf("a valid certificate: %+v", c)
	}
	other, err := certs.NewCA("other", time.Now())
	must(t, err)
	must(t, os.WriteFile(m.CA, certs.EncodeCert(other.Cert), 0o600))
	if c := seen(); c.Invalid == "" {
		t.Errorf("a certificate from another CA: %+v", c)
	}
}

func TestCustomCertificateIsCheckedIfPresent(t *testing.T) {
	m := Machine{Own: filepath.Join(t.TempDir(), "own.pem")}
	seen := func() []core.Certificate {
		t.Helper()
		record, err := m.customCertificate(t.Context())
		must(t, err)
		var n core.Node
		record(&n)
		return n.Certificates
	}
	if got := seen(); got != nil {
		t.Errorf("without a custom certificate: %+v", got)
	}
	ca, err := certs.NewCA("authority", time.Now())
	must(t, err)
	pair, err := ca.Issue("cloud.example.org", nil, time.Now())
	must(t, err)
	key, err := certs.EncodeKey(pair.Key)
	must(t, err)
	must(t, os.WriteFile(m.Own, append(key, certs.EncodeCert(pair.Cert)...), 0o600))
	if diff := cmp.Diff([]core.Certificate{{Name: m.Own, Custom: true, Expires: pair.Cert.NotAfter}},
		seen()); diff != "" {
		t.Error(diff)
	}
	must(t, os.WriteFile(m.Own, key, 0o600))
	if got := seen(); len(got) != 1 || got[0].Invalid == "" || !got[0].Custom {
		t.Errorf("an unreadable certificate: %+v", got)
	}
}

func TestDiskIsTestedInChildProcess(t *testing.T) {
	self, err := os.Executable()
	must(t, err)
	dir := t.TempDir()
	m := Machine{
		State: dir, Probe: []string{"/usr/bin/env", probedDir + "=" + dir, self},
		Lock: filepath.Join(t.TempDir(), "lock"),
	}
	seen := func() core.Disk {
		t.Helper()
		record, err := m.disk(t.Context())
		must(t, err)
		var n core.Node
		record(&n)
		return n.Disks[0]
	}
	if d := seen(); d.Failed != "" || d.Took <= 0 || d.Total <= 0 || d.Name != dir {
		t.Errorf("%+v", d)
	}
	m.Probe = []string{"/usr/bin/env", "false"}
	if d := seen(); d.Failed == "" {
		t.Errorf("the child exited at once, but the disk is reported as healthy: %+v", d)
	}
}

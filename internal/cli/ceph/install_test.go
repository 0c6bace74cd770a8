package ceph

import "testing"

func TestTheDriverMatchesQEMU(t *testing.T) {
	const stable, backport = "1:7.2+dfsg-7+deb12u18", "1:10.0.2+ds-2~bpo12+1"
	const driver = "qemu-block-extra:\n  Installed: (none)\n  Candidate: " + stable + "\n  Version table:\n     " +
		backport + " 100\n     " + stable + " 500\n"
	for _, c := range []struct{ installed, candidate, want string }{
		{stable, stable, "=" + stable},
		{backport, backport, "=" + backport},
		{"1:9.2.0+ds-2~bpo12+1", backport, "=" + backport},
		{"1:7.2+dfsg-7+deb12u1", stable, "=" + stable},
		{"(none)", stable, "=" + stable},
		{"(none)", "(none)", ""},
	} {
		qemu := "qemu-system-x86:\n  Installed: " + c.installed + "\n  Candidate: " + c.candidate + "\n"
		if got := driverPackage(qemu, driver); got != qemuDriver+c.want {
			t.Errorf("QEMU %s: got %s, want %s", c.installed, got, qemuDriver+c.want)
		}
	}
}

package standalone_test

import (
	"log/slog"
	"os"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/standalone"
	"sauh.dev/sauh/internal/testutil"
)

func TestCertificateIsReusedWhileValidForTheNode(t *testing.T) {
	now := time.Now()
	first := nodeconfig.Config{Node: "n1", Mgmt: "192.0.2.1", Cluster: "fd00::1"}
	for name, tc := range map[string]struct {
		config        nodeconfig.Config
		later         time.Duration
		damaged, kept bool
	}{
		"a restart":       {config: first, later: time.Hour, kept: true},
		"another address": {config: nodeconfig.Config{Node: "n1", Mgmt: "192.0.2.2", Cluster: "fd00::1"}},
		"another name":    {config: nodeconfig.Config{Node: "n2", Mgmt: "192.0.2.1", Cluster: "fd00::1"}},
		"an earlier date": {config: first, later: -48 * time.Hour},
		"its expiry":      {config: first, later: 825 * 24 * time.Hour},
		"a damaged key":   {config: first, damaged: true},
	} {
		t.Run(name, func(t *testing.T) {
			d := standalone.Deps{
				Config: first, Paths: nodeconfig.Paths{State: t.TempDir()}, Log: slog.New(slog.DiscardHandler),
			}
			before := testutil.Value(standalone.New(d).Certificate(now))(t)
			if tc.damaged {
				testutil.Must(t, os.WriteFile(d.Paths.StandaloneKey(), nil, 0o600))
			}
			d.Config = tc.config
			after := testutil.Value(standalone.New(d).Certificate(now.Add(tc.later)))(t)
			if kept := after.Cert.Equal(before.Cert); kept != tc.kept {
				t.Errorf("the certificate was kept: %t, want %t", kept, tc.kept)
			}
			testutil.Must(t, after.Cert.VerifyHostname(tc.config.Mgmt))
		})
	}
}

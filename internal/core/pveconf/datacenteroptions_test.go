package pveconf_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/schema"
	"sauh.dev/sauh/internal/testutil"
)

func TestEveryDatacenterOptionOfProxmoxVEIsKnown(t *testing.T) {
	for _, p := range schema.Load().Method("PUT /cluster/options").Params {
		if why := pveconf.WhyIgnored(p.Name, "x"); p.Name != "delete" && strings.HasPrefix(why, "unknown") {
			t.Errorf("%s: %s", p.Name, why)
		}
	}
}

func TestInvalidDatacenterValuesAreReportedAndUseDefaults(t *testing.T) {
	for line, want := range map[string]string{
		"next-id: lower=50":                  "from 100 to",
		"next-id: lower=2000000":             "is empty",
		"mac_prefix: 01:00:5E":               "even first byte",
		"mac_prefix: 02-AB-CD":               "not a unicast",
		"max_workers: 0":                     "from 1",
		"http_proxy: ann:secret@proxy":       "use http://HOST:PORT",
		"tag-style: ordering=size":           "config, alphabetical",
		"user-tag-access: user-allow=anyone": "none, list",
		"registered-tags: a/b":               "is not a tag",
		"keyboard: xx":                       "use one of",
	} {
		d, err := pveconf.ParseDatacenter([]byte(line + "\n"))
		testutil.Must(t, err)
		testutil.WantErrorWith(t, d.Check(pveconf.Datacenter{}), model.ErrInvalid, want)
		testutil.Must(t, d.Check(d))
		if got := d.Ignored(); len(got) != 1 || !strings.Contains(got[0].Why, want) ||
			strings.Contains(got[0].Why, "secret") {
			t.Errorf("%s: ignored %v", line, got)
		}
		if lower, _, _ := d.IDRange(); lower != 100 || d.MACPrefix() != "BC:24:11" || d.MaxWorkers() != 0 {
			t.Errorf("%s: the defaults do not apply", line)
		}
	}
}

func TestTheDeprecatedMigrationOptionAppliesWithoutAType(t *testing.T) {
	for migration, want := range map[string]bool{"": true, "network=10.0.0.0/8": true, "secure": false} {
		m, err := pveconf.DatacenterOf(map[string]string{"migration_unsecure": "1", "migration": migration}).Migration()
		if err != nil || m.Insecure != want {
			t.Errorf("migration %q: insecure %v, %v", migration, m.Insecure, err)
		}
	}
}

func TestTagStyleSetsOrderAndCase(t *testing.T) {
	for style, want := range map[string]string{
		"": "db;web", "ordering=config": "web;db", "case-sensitive=1": "Web;db;web",
		"ordering=config,case-sensitive=1": "web;db;Web",
	} {
		if got := pveconf.DatacenterOf(map[string]string{"tag-style": style}).UniqueTags("web,db Web;db"); got != want {
			t.Errorf("%q: got %s, want %s", style, got, want)
		}
	}
}

package recovery

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store"
)

func TestCredentialsAreRemovedFromADump(t *testing.T) {
	var d dump.Dump
	for key, value := range map[string]string{
		"config/priv/token.cfg": "hidden", "heartbeat-key": "hidden", "join/1": "hidden", "config/priv/sauh-ca.pem": "public",
		"config/datacenter.cfg":      "http_proxy: http://joe:hid@den@proxy:3128\nemail_from: a@b\n",
		"ha/readable/datacenter.cfg": "http_proxy: http://joe:hidden@proxy\n",
		"snippet/data/0a":            "hidden",
		"config/domains.cfg":         "openid: sso\n\tclient-key hidden\n\tclient-id sauh\n",
	} {
		d.KVs = append(d.KVs, store.KV{Key: key, Value: []byte(value)})
	}
	got := map[string]string{}
	for _, kv := range withoutSecrets(d).KVs {
		got[kv.Key] = string(kv.Value)
	}
	want := map[string]string{
		"config/priv/sauh-ca.pem":    "public",
		"config/priv/tfa.cfg":        "{}\n",
		"config/datacenter.cfg":      "http_proxy: http://proxy:3128\nemail_from: a@b\n",
		"ha/readable/datacenter.cfg": "http_proxy: http://proxy\n",
		"config/domains.cfg":         "openid: sso\n\tclient-id sauh\n",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

package recovery

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/testutil"
)

func TestCredentialsAreRemovedFromADump(t *testing.T) {
	var d dump.Dump
	for key, value := range map[string]string{
		"config/priv/token.cfg": "hidden", "heartbeat-key": "hidden", "join/1": "hidden",
		"config/priv/sauh-ca.pem":    "public",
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

func TestClearPasswordsAndWebhookTokensAreRemovedFromADump(t *testing.T) {
	const (
		linux   = "cipassword: $6$salt$HASH\n"
		windows = "cipassword: hidden\nostype: win11\n\n[old]\ncipassword: hidden\n"
		json    = "\theader name=Content-Type,value=YXBwbGljYXRpb24vanNvbg==\n"
		webhook = "webhook: chat\n\tmethod post\n\turl https://chat.invalid/hidden\n" +
			"\theader name=X-Key,value=aGlkZGVu\n"
	)
	hashed := strings.Replace(linux, "HASH", strings.Repeat("a", 86), 1)
	orphan := func(conf string) []byte { return state.MustJSON(model.Orphan{VMID: 102, Config: []byte(conf)}) }
	kvs := withoutSecrets(dump.Dump{KVs: []store.KV{
		{Key: model.GuestConfigKey("n1", 100), Value: []byte(hashed)},
		{Key: model.GuestConfigKey("n1", 101), Value: []byte(windows)},
		{Key: model.OrphanKey(102), Value: orphan(windows)},
		{Key: model.ConfigPrefix + notify.ConfigFile, Value: []byte(webhook + json)},
	}}).KVs
	const rest = "ostype: win11\n\n[old]\n"
	for i, want := range []string{
		hashed, rest, string(orphan(rest)), "webhook: chat\n\tmethod post\n\turl {{ secrets.url }}\n" + json,
	} {
		if got := string(kvs[i].Value); got != want {
			t.Errorf("%s is %q, want %q", kvs[i].Key, got, want)
		}
	}
	if missing := testutil.Value(notify.Parse(kvs[3].Value, nil))(t).MissingSecrets(); len(missing) != 1 {
		t.Errorf("the targets that lack a secret are %q", missing)
	}
}

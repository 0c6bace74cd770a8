package recovery

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/backup/backupjobs"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/generation"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/testutil"
)

// clusterWith returns the configuration dump of a cluster of one node, with further keys and values.
func clusterWith(t *testing.T, keys map[string]string) (d dump.Dump) {
	ca := testutil.Value(certs.NewCA("demo", time.Now()))(t)
	d.Cluster = "demo"
	d.KVs = []store.KV{
		{Key: model.ClusterKey, Value: state.MustJSON(model.Cluster{Name: "demo", UUID: "u"})},
		{Key: model.NodePrefix + "n1", Value: state.MustJSON(model.Node{Name: "n1"})},
		{Key: state.CACertKey, Value: certs.EncodeCert(ca.Cert)},
		{Key: state.CAKeyKey, Value: testutil.Value(certs.EncodeKey(ca.Key))(t)},
	}
	for key, value := range keys {
		d.KVs = append(d.KVs, store.KV{Key: key, Value: []byte(value)})
	}
	return d
}

// rebuild saves and reloads d, and returns the recovery attempt and a function that reads a key of its new store.
func rebuild(t *testing.T, d dump.Dump, restore bool) (*Attempt, func(key string) []byte) {
	d = testutil.Value(dump.Read(bytes.NewReader(testutil.Value(encode(d))(t).Data)))(t)
	a := &Attempt{Source: testutil.Value(NewSource(d))(t), Self: model.Node{Name: "n1"}, Restore: restore}
	kvs := a.records(generation.Generation{})
	return a, func(key string) []byte { return valueOf(kvs, key) }
}

func TestARestoreDisablesTheBackupJobsAndARecoveryDoesNot(t *testing.T) {
	const sync = "realm-sync: users\n\trealm corp\n\tschedule daily\n"
	const jobs = "vzdump: nightly\n\tschedule 21:00\n\texclude 100\n\tstorage repo\n\n" +
		"vzdump: off\n\tschedule 22:00\n\tenabled 0\n\tvmid 100\n\n" + sync
	d := clusterWith(t, map[string]string{backupjobs.JobsKey: jobs})
	if _, file := rebuild(t, d, false); string(file(backupjobs.JobsKey)) != jobs {
		t.Errorf("after a recovery:\n%s", file(backupjobs.JobsKey))
	}
	a, file := rebuild(t, d, true)
	got := file(backupjobs.JobsKey)
	all := testutil.Value(vzdump.ParseJobs(got))(t).Jobs()
	if len(all) != 2 || all[0].Enabled || all[1].Enabled || all[0].Err != nil || !bytes.HasSuffix(got, []byte(sync)) {
		t.Errorf("after a restore:\n%s", got)
	}
	if _, warning := a.pausedJobs(); !strings.Contains(warning, "(nightly)") {
		t.Errorf("warning %q", warning)
	}
}

func TestRestoreWithoutSecretsLocksOutUsersWithASecondFactor(t *testing.T) {
	users := []string{"ann@corp", "bob@corp", "eve@pve", "root@pam", "sue@sso"}
	current := withoutSecrets(clusterWith(t, map[string]string{
		state.UserCfgKey: "user:" + strings.Join(users, ":1:\nuser:") + ":1:\n",
		model.ConfigPrefix + access.RealmsFile: "ldap: corp\n\tserver1 a\n\tbase_dn dc=a\n\tuser_attr uid\n\n" +
			"openid: sso\n\tissuer-url https://sso.example.com\n\tclient-id a\n",
		factorsKey: `{"ann@corp": {"totp": [{"uri": "hidden"}]}, "eve@pve": {"recovery": {"hashes": ["hidden"]}},
			"bob@corp": {"totp": [{"uri": "hidden", "disabled": true}]}}`,
	}))
	earlier := current
	earlier.KVs = slices.DeleteFunc(slices.Clone(current.KVs), func(kv store.KV) bool { return kv.Key == factorsKey })
	for want, d := range map[string]dump.Dump{"ann@corp, eve@pve": current, "ann@corp, bob@corp, root@pam": earlier} {
		a, file := rebuild(t, d, true)
		factors := testutil.Value(access.ParseFactors(file(factorsKey)))(t)
		var locked []string
		for _, user := range users {
			if _, needed := factors.Challenge(user); needed {
				locked = append(locked, user)
				if factors.Verify(user, "recovery:", time.Now()) == nil || factors.Remove(user, "recovery") != nil {
					t.Errorf("the factor of %s accepts an empty key, or cannot be removed", user)
				}
			}
		}
		if got := strings.Join(locked, ", "); got != want || !strings.Contains(a.factorWarning, ": "+want+";") ||
			bytes.Contains(file(factorsKey), []byte("hidden")) {
			t.Errorf("locked %s, want %s; warning %q, file %s", got, want, a.factorWarning, file(factorsKey))
		}
	}
}

func TestABackupWithoutSecretsLacksTheKeyOfANodesCertificate(t *testing.T) {
	const files = model.ConfigPrefix + "nodes/n1/pveproxy-ssl"
	d := withoutSecrets(clusterWith(t, map[string]string{files + ".pem": "chain", files + ".key": "key"}))
	has := func(key string) bool {
		return slices.ContainsFunc(d.KVs, func(kv store.KV) bool { return kv.Key == key })
	}
	if has(files+".key") || !has(files+".pem") {
		t.Error("the backup has the key, or lacks the chain")
	}
}

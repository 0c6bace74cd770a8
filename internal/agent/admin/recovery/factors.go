package recovery

import (
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

const factorsKey = model.ConfigPrefix + access.FactorsFile

// lockedFactor returns a second factor that locks its user out: an empty set of recovery keys. Every release of Sauh
// then requires a second factor from the user, and accepts none.
func lockedFactor(d dump.Dump) *access.UserFactors {
	return &access.UserFactors{Recovery: &access.Recovery{Created: d.Time, Hashes: []string{}}}
}

// factorsWithoutSecrets returns a locked factor for each user who needs a second factor. known is false if the file of
// factors cannot be read.
func factorsWithoutSecrets(d dump.Dump) (locked access.Factors, known bool) {
	factors, err := access.ParseFactors(valueOf(d.KVs, factorsKey))
	locked = access.Factors{}
	for user := range factors {
		if _, needed := factors.Challenge(user); needed {
			locked[user] = lockedFactor(d)
		}
	}
	return locked, err == nil
}

// withLockedFactors locks out the users who need a second factor, which a dump without secrets lacks. Otherwise they
// could log in with only a password. It returns a warning that names the locked users, if there are any.
func withLockedFactors(d dump.Dump) (_ dump.Dump, warning string) {
	const remedy = "as root on a node, give each a new one with `sauh user tfa add USER`, or allow the password " +
		"alone with `sauh user tfa remove USER recovery`"
	locked, why := access.Factors{}, "the backup lacks the second factors of these users, so they cannot log in: "
	if valueOf(d.KVs, factorsKey) != nil {
		locked, _ = factorsWithoutSecrets(d)
	} else { // as in a backup by Sauh 0.2.0
		why = "the backup does not record who had a second factor, so these users cannot log in: "
		for _, user := range usersWithExternalPasswords(d) {
			locked[user] = lockedFactor(d)
		}
		d.KVs = append(slices.Clone(d.KVs), store.KV{Key: factorsKey, Value: locked.Print()})
	}
	if len(locked) == 0 {
		return d, ""
	}
	return d, why + joinTruncated(slices.Sorted(maps.Keys(locked))) + "; " + remedy
}

// usersWithExternalPasswords lists the users whose passwords still work after a restore without secrets.
func usersWithExternalPasswords(d dump.Dump) (users []string) {
	conf, _ := access.Parse(valueOf(d.KVs, state.UserCfgKey)) // a user whose line cannot be parsed cannot log in
	realms, _ := access.ParseRealms(valueOf(d.KVs, model.ConfigPrefix+access.RealmsFile))
	for user := range conf.Users {
		_, name, _ := access.SplitUser(user)
		if realm, _ := realms.Realm(name); name != "pve" && realm.Type != access.OpenID {
			users = append(users, user)
		}
	}
	return users
}

// joinTruncated joins the first few names, which keeps the warning short for an LDAP directory with thousands of users.
func joinTruncated(users []string) string {
	const shown = 20
	if len(users) <= shown {
		return strings.Join(users, ", ")
	}
	return strings.Join(users[:shown], ", ") + " and the others in `sauh user tfa list`"
}

// valueOf returns nil if there is no such key.
func valueOf(kvs []store.KV, key string) []byte {
	if i := slices.IndexFunc(kvs, func(kv store.KV) bool { return kv.Key == key }); i >= 0 {
		return kvs[i].Value
	}
	return nil
}

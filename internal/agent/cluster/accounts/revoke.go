package accounts

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// loginFiles returns the files that determine which users can log in.
func loginFiles() []string {
	return []string{access.UsersFile, access.PasswordsFile, access.TokensFile, access.RealmsFile}
}

// withRevocations returns a transaction that also stores the given revocations and those that follow from txn, and
// deletes the login tokens of the users whose sessions end.
func withRevocations(ctx context.Context, st store.Store, txn store.Txn, given []revocation) (store.Txn, error) {
	txn.If, txn.Then = slices.Clone(txn.If), slices.Clone(txn.Then)
	read := func(key string) ([]byte, error) {
		kv, err := state.Read(ctx, st, key)
		if !slices.ContainsFunc(txn.If, func(c store.Cond) bool { return c.Key == key }) {
			txn.If = append(txn.If, store.Cond{Key: key, Revision: kv.ModRevision})
		}
		return kv.Value, err
	}
	record, err := read(RevocationsKey)
	if err != nil {
		return txn, err
	}
	oldFiles, newFiles := map[string][]byte{}, map[string][]byte{}
	for _, path := range loginFiles() {
		if oldFiles[path], err = read(model.ConfigPrefix + path); err != nil {
			return txn, err
		}
		newFiles[path] = oldFiles[path]
		if i := indexOfOp(txn, model.ConfigPrefix+path); i >= 0 {
			newFiles[path] = txn.Then[i].Value
		}
	}
	before, err := access.ReadDatabase(oldFiles)
	if err != nil {
		return txn, err
	}
	after, err := access.ReadDatabase(newFiles)
	if err != nil {
		return txn, err
	}

	now, old, next := time.Now(), parseRevocations(record), parseRevocations(record)
	next.Prune(before, now)
	for _, apply := range given {
		apply(next)
	}
	next.EndChanged(before, after, now)
	next.Prune(after, now)
	if data := state.MustJSON(next); !bytes.Equal(data, state.MustJSON(old)) {
		setOp(&txn, RevocationsKey, data)
	}
	ended := map[string]bool{}
	for id, u := range before.Users {
		for _, name := range u.LoginTokens() {
			ended[id+"!"+name] = next.MinSerial(id) > old.MinSerial(id)
		}
	}
	removeTokens(&txn, newFiles, ended)
	return txn, nil
}

// removeTokens deletes only the tokens' lines, so that a hand-edited file keeps its formatting.
func removeTokens(txn *store.Txn, files map[string][]byte, tokens map[string]bool) {
	for path, format := range map[string]struct{ before, after string }{
		access.UsersFile: {"token:", ":"}, access.TokensFile: {"", " "},
	} {
		kept := []byte{}
		for line := range strings.Lines(string(files[path])) {
			rest, isToken := strings.CutPrefix(strings.TrimSpace(line), format.before)
			if id, _, _ := strings.Cut(rest, format.after); !isToken || !tokens[id] {
				kept = append(kept, line...)
			}
		}
		if len(kept) != len(files[path]) {
			setOp(txn, model.ConfigPrefix+path, kept)
		}
	}
}

func indexOfOp(txn store.Txn, key string) int {
	return slices.IndexFunc(txn.Then, func(op store.Op) bool { return op.Key == key })
}

func setOp(txn *store.Txn, key string, value []byte) {
	if i := indexOfOp(*txn, key); i >= 0 {
		txn.Then[i] = store.Put(key, value)
	} else {
		txn.Then = append(txn.Then, store.Put(key, value))
	}
}

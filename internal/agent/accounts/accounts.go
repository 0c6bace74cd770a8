package accounts

import (
	"bytes"
	"context"
	"slices"
	"sync"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Deps are the dependencies of [Service].
type Deps struct {
	Store  store.Store
	Mirror *mirror.Mirror
}

// Service keeps who may do what among the configuration files. It implements api.Access.
type Service struct {
	Deps

	mu        sync.Mutex
	book      *access.Book // guarded by mu
	revisions []int64      // guarded by mu; of the files that book was read from
}

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service {
	return &Service{Deps: d}
}

// Book implements api.Access. The files are read anew when one of them changed.
func (a *Service) Book() (*access.Book, error) {
	snap := a.Mirror.Snapshot()
	var files [][]byte
	var revisions []int64
	for _, key := range state.AccessKeys() {
		kv, _ := snap.Get(key)
		files, revisions = append(files, kv.Value), append(revisions, kv.ModRevision)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.book != nil && slices.Equal(a.revisions, revisions) {
		return a.book, nil
	}
	book, err := access.ReadBook(files)
	if err != nil {
		return nil, err
	}
	a.book, a.revisions = book, revisions
	return book, nil
}

// ChangeBook implements api.Access. This node knows the change when it returns, so that whoever was just given a ticket can use it.
func (a *Service) ChangeBook(ctx context.Context, f func(*access.Book) error) error {
	err := state.EditKeys(ctx, a.Store, "update access control configuration", state.AccessKeys(), func(old [][]byte) ([][]byte, error) {
		book, err := access.ReadBook(old)
		if err != nil {
			return nil, err
		}
		before := book.Print()
		if err := f(book); err != nil {
			return nil, err
		}
		book.Realms.HideKeys()
		next := book.Print()
		for i := range next {
			if bytes.Equal(next[i], before[i]) {
				next[i] = old[i] // with the lines that mean nothing to us, too
			}
		}
		return next, nil
	})
	if err != nil {
		return err
	}
	return state.AwaitCached(ctx, a.Store, a.Mirror, state.AccessKeys()[0])
}

// HostPassword implements api.Access.
func (a *Service) HostPassword(ctx context.Context, name, password string) error {
	return sys.CheckPassword(ctx, name, password)
}

// ValidateFile refuses what cannot be read, or would keep everybody out, in the file of that number among [access.Files].
func ValidateFile(number int, old, next []byte) error {
	if slices.Contains([]string{"domains.cfg", "priv/realm/openid.cfg"}, access.Files()[number]) {
		_, err := access.ParseRealms(next)
		return err
	}
	if access.Files()[number] == access.PoolsFile {
		return new(access.Config).ReadPools(next)
	}
	if number == 0 {
		return access.CheckEdit(old, next)
	}
	files := make([][]byte, len(state.AccessKeys()))
	files[number] = next
	book, err := access.ReadBook(files)
	if err != nil {
		return model.Errorf(model.ErrInvalid, "%s", err)
	}
	if _, foreign := book.Factors["users"]; foreign { // its users would log in without a second factor
		return model.Errorf(model.ErrInvalid, "Sauh cannot read Proxmox VE's priv/tfa.cfg; add the second factors again with `sauh user tfa add`")
	}
	return nil
}

// RemovePermissions adds to txn that nobody has rights on a guest any more, or the next one of that number would begin with them.
func RemovePermissions(ctx context.Context, st store.Store, id model.VMID, txn *store.Txn) error {
	kv, err := state.Read(ctx, st, state.AccessKeys()[0])
	if err != nil {
		return state.WriteError("update guest "+id.String()+" entries in user.cfg", err)
	}
	if c, _ := access.Parse(kv.Value); c.ForgetGuest(id) {
		txn.If = append(txn.If, store.Cond{Key: kv.Key, Revision: kv.ModRevision})
		txn.Then = append(txn.Then, store.Put(kv.Key, c.Print()))
	}
	return nil
}

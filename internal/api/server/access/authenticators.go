package access

import (
	"context"
	"errors"
	"hash/crc32"

	"sauh.dev/sauh/internal/core/access"
)

// Limits of concurrent password checks. A hash costs memory and CPU time. Directories have their own limit, so that an
// unresponsive server cannot keep root from logging in.
const (
	maxConcurrentHashes = 2
	maxDirectoryLogins  = 8
)

// authenticator checks the passwords of one type of realm.
type authenticator struct {
	// slots are semaphores with an element for each check in progress. A client address always uses the same one.
	slots []chan struct{}
	check func(ctx context.Context, db *access.Database, realm access.Realm, name, password string) error
}

// authenticators returns the authenticators by realm type. The one for "" refuses everybody but still computes a hash,
// so that the response time does not reveal which users exist.
func (h *Login) authenticators() map[string]authenticator {
	hashes := []chan struct{}{make(chan struct{}, maxConcurrentHashes)}
	directory := authenticator{check: h.checkDirectory}
	for range maxDirectoryLogins { // one check per client address, so that parallel guesses cannot lock an account
		directory.slots = append(directory.slots, make(chan struct{}, 1))
	}
	return map[string]authenticator{
		"": {hashes, checkStored}, "pve": {hashes, checkStored}, "pam": {hashes, h.checkHost},
		access.LDAP: directory, access.AD: directory,
	}
}

// password returns nil if the user's realm accepts the password.
func (h *Login) password(ctx context.Context, from string, db *access.Database, user, password string) error {
	name, realmName, _ := access.SplitUser(user)
	realm, _ := db.Realms.Realm(realmName) // an unknown realm has the type ""
	a, ok := h.byType[realm.Type]
	if !ok || db.Users[user] == nil {
		a, realm = h.byType[""], access.Realm{}
	}
	slots := a.slots[int(crc32.ChecksumIEEE([]byte(from))>>1)%len(a.slots)]
	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := h.logins.wait(from, user); err != nil { // other attempts from that address may have failed meanwhile
		return err
	}
	return a.check(ctx, db, realm, name, password)
}

func checkStored(_ context.Context, db *access.Database, realm access.Realm, name, password string) error {
	if !access.VerifyPassword(db.Password(name+"@"+realm.Name), password) {
		return errors.New("wrong password")
	}
	return nil
}

func (h *Login) checkHost(ctx context.Context, _ *access.Database, _ access.Realm, name, password string) error {
	return h.accounts.HostPassword(ctx, name, password)
}

func (h *Login) checkDirectory(
	ctx context.Context, _ *access.Database, realm access.Realm, name, password string,
) error {
	d, err := realm.Directory()
	if err != nil {
		return err
	}
	// A client that hangs up must not avoid the count of its failures. The directory has its own timeouts.
	return h.directory.Authenticate(context.WithoutCancel(ctx), d, name, password)
}

package directory

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-ldap/ldap/v3"

	"sauh.dev/sauh/internal/core/access"
)

// namesPerSearch keeps a result below the size limits of servers.
const namesPerSearch = 100

// Accounts implements api.Directory.
func (Client) Accounts(
	ctx context.Context, d access.Directory, names []string,
) (accounts map[string]access.DirectoryAccount, err error) {
	if !d.Searchable() {
		return nil, nil
	}
	err = withServer(ctx, d, connectTimeout, func(conn *ldap.Conn) error {
		err := bindService(conn, d)
		if err == nil {
			d.BaseDN, err = baseDN(conn, d)
		}
		accounts = map[string]access.DirectoryAccount{}
		for batch := range slices.Chunk(names, namesPerSearch) {
			if err == nil {
				err = readAccounts(conn, d, batch, accounts)
			}
		}
		return err
	})
	return accounts, err
}

// readAccounts finds users as a login does, so the realm's filter has no effect.
func readAccounts(conn *ldap.Conn, d access.Directory, names []string, into map[string]access.DirectoryAccount) error {
	isPrincipal := func(name string) bool { return d.Domain != "" && strings.Contains(name, "@") }
	attribute := func(name string) string {
		if isPrincipal(name) {
			return "userPrincipalName"
		}
		return d.UserAttr
	}
	var filter strings.Builder
	for _, name := range names {
		filter.WriteString("(" + attribute(name) + "=" + ldap.EscapeFilter(name) + ")")
	}
	result, err := conn.Search(&ldap.SearchRequest{
		BaseDN: d.BaseDN, Scope: ldap.ScopeWholeSubtree, Filter: "(|" + filter.String() + ")",
		Attributes: []string{
			d.UserAttr, "userPrincipalName", "userAccountControl", "accountExpires", "pwdLastSet",
			"pwdAccountLockedTime", "pwdChangedTime", "nsAccountLock", "krbLastPwdChange",
		},
	})
	if err != nil {
		return fmt.Errorf("search %s: %w", d.BaseDN, err)
	}
	found := map[string][]*ldap.Entry{}
	for _, e := range withoutCompatCopies(result.Entries) {
		matched := false
		for _, name := range names {
			if len(names) == 1 ||
				slices.ContainsFunc(e.GetEqualFoldAttributeValues(attribute(name)), func(v string) bool {
					return strings.EqualFold(v, name)
				}) {
				found[name], matched = append(found[name], e), true
			}
		}
		if !matched { // the server compares names in another way, or hides them
			for _, name := range names {
				err = errors.Join(err, readAccounts(conn, d, []string{name}, into))
			}
			return err
		}
	}
	for _, name := range names {
		switch id := name + "@" + d.Realm; {
		case len(found[name]) == 1:
			into[id] = accountOf(found[name][0], time.Now())
		case !isPrincipal(name): // Active Directory also accepts principal names that no entry has
			into[id] = access.DirectoryAccount{Disabled: true}
		}
	}
	return nil
}

// accountOf reads the attributes of Active Directory, of OpenLDAP's password policy, and of 389 Directory Server and
// FreeIPA. A lockout after failed logins does not count, because anybody can cause one.
func accountOf(e *ldap.Entry, now time.Time) (a access.DirectoryAccount) {
	const (
		accountDisabled       = 2 // in userAccountControl
		lockedByAdministrator = "000001010000Z"
	)
	value := e.GetEqualFoldAttributeValue
	control, _ := strconv.ParseInt(value("userAccountControl"), 10, 64) // 0 if it is absent
	expires := windowsTime(value("accountExpires"))
	a.Disabled = control&accountDisabled != 0 || expires != 0 && expires <= now.Unix() ||
		value("pwdAccountLockedTime") == lockedByAdministrator || strings.EqualFold(value("nsAccountLock"), "true")
	a.PasswordChanged = windowsTime(value("pwdLastSet"))
	for _, name := range []string{"pwdChangedTime", "krbLastPwdChange"} {
		if t, err := time.Parse("20060102150405Z0700", value(name)); err == nil {
			a.PasswordChanged = max(a.PasswordChanged, t.Unix())
		}
	}
	return a
}

// windowsTime converts units of 100 ns since 1601 to Unix seconds. It returns 0 for a time that is not set.
func windowsTime(text string) int64 {
	const secondsBefore1970 = 11_644_473_600
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n <= 0 {
		return 0
	}
	return n/10_000_000 - secondsBefore1970
}

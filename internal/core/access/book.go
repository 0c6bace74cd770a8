package access

import (
	"time"

	"sauh.dev/sauh/internal/core/pveconf"
)

// Book is all that a cluster keeps of who may do what. Each part is a file of its own.
type Book struct {
	*Config           // user.cfg and pools.cfg
	Passwords Secrets // priv/shadow.cfg, by the name in the realm pve
	Secrets   Secrets // priv/token.cfg, by token
	Factors   Factors // priv/tfa.cfg
	Keys      Keys    // priv/authkey.key
	Realms    Realms  // domains.cfg and priv/realm/openid.cfg
}

// Files are the paths below the configuration of a book's parts, in the order in which [ReadBook] takes them.
func Files() []string {
	return []string{
		"user.cfg", "priv/shadow.cfg", "priv/token.cfg", "priv/tfa.cfg", "priv/authkey.key", "domains.cfg",
		"priv/realm/openid.cfg", PoolsFile,
	}
}

// ReadBook reads the contents of [Files]; nil is a file that is not there. What cannot be read is an error, but for lines of user.cfg,
// which are passed over, and for the two of the realms, without which the users of the cluster log in all the same.
func ReadBook(files [][]byte) (*Book, error) {
	c, _ := Parse(files[0])
	_ = c.ReadPools(files[7]) // it is validated when it is written, and must not prevent a login
	b := &Book{Config: c, Passwords: ParseSecrets(files[1], ":"), Secrets: ParseSecrets(files[2], " ")}
	var err error
	if b.Factors, err = ParseFactors(files[3]); err != nil {
		return nil, err
	}
	if len(files[4]) > 0 {
		b.Keys, err = ParseKeys(files[4])
	}
	b.Realms, _ = ParseRealms(files[5])
	b.Realms.keys, _ = pveconf.ParseSections(files[6])
	return b, err
}

// Print is the other side of [ReadBook].
func (b *Book) Print() [][]byte {
	return [][]byte{
		b.Config.Print(), b.Passwords.Print(":"), b.Secrets.Print(" "), b.Factors.Print(), b.Keys.Print(),
		b.Realms.Print(), b.Realms.PrintKeys(), b.printPools(),
	}
}

// Password is what is kept of a user's password: "" for the realm pam, whose passwords each host has for itself.
func (b *Book) Password(user string) string {
	if name, realm, _ := SplitUser(user); realm == "pve" {
		return b.Passwords[name]
	}
	return ""
}

// Credential is what is kept of that with which a user or a token logs in: another one is another person, perhaps.
func (b *Book) Credential(id string) string {
	if _, _, isToken := SplitToken(id); isToken {
		return b.Secrets[id]
	}
	return b.Password(id)
}

// MayLogIn is [Config.MayLogIn], and says that nobody of a realm that is gone can be used: the next one of its name may have another provider.
func (b *Book) MayLogIn(id string, now time.Time) error {
	if err := b.Config.MayLogIn(id, now); err != nil {
		return err
	}
	user, _, isToken := SplitToken(id)
	if !isToken {
		user = id
	}
	_, realm, _ := SplitUser(user)
	_, err := b.Realms.Realm(realm)
	return err
}

// RemoveUser is [Config.RemoveUser] with all secrets of the user.
func (b *Book) RemoveUser(id string) error {
	u, err := b.User(id)
	if err != nil {
		return err
	}
	for name := range u.Tokens {
		delete(b.Secrets, id+"!"+name)
	}
	if name, realm, _ := SplitUser(id); realm == "pve" {
		delete(b.Passwords, name)
	}
	delete(b.Factors, id)
	return b.Config.RemoveUser(id)
}

// RemoveToken is [Config.RemoveToken] with its secret.
func (b *Book) RemoveToken(id string) error {
	delete(b.Secrets, id)
	return b.Config.RemoveToken(id)
}

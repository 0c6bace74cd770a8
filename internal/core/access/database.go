package access

import (
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/pveconf"
)

// Database holds a cluster's users, credentials, permissions and realms. Each part is stored in its own file.
type Database struct {
	*Config           // user.cfg and pools.cfg
	Passwords Secrets // priv/shadow.cfg, by user name in the pve realm
	Secrets   Secrets // priv/token.cfg, by token
	Factors   Factors // priv/tfa.cfg
	Keys      Keys    // priv/authkey.key
	Realms    Realms  // domains.cfg and the files in priv/realm
}

// Paths of a database's files below the configuration directory. [PoolsFile] and [IdentitiesFile] also belong to it.
const (
	UsersFile      = "user.cfg"
	PasswordsFile  = "priv/shadow.cfg"
	TokensFile     = "priv/token.cfg"
	FactorsFile    = "priv/tfa.cfg"
	TicketKeysFile = "priv/authkey.key"
	RealmsFile     = "domains.cfg"
	ClientKeysFile = "priv/realm/openid.cfg"
)

// Files lists the paths that every database has. A directory realm also has its [BindPasswordFile].
func Files() []string {
	return []string{
		UsersFile, PasswordsFile, TokensFile, FactorsFile, TicketKeysFile, RealmsFile, ClientKeysFile, PoolsFile,
		IdentitiesFile,
	}
}

// ReadDatabase parses a database from the contents of its files by path; any of them may be missing. Invalid lines of
// user.cfg are skipped, and unreadable realm files are ignored, because the cluster's own users can log in without
// them.
func ReadDatabase(files map[string][]byte) (*Database, error) {
	c, _ := Parse(files[UsersFile])
	_ = c.ReadPools(files[PoolsFile]) // it is validated when it is written, and must not prevent a login
	c.ReadIdentities(files[IdentitiesFile])
	b := &Database{
		Config: c, Passwords: ParseSecrets(files[PasswordsFile], ":"), Secrets: ParseSecrets(files[TokensFile], " "),
	}
	var err error
	if b.Factors, err = ParseFactors(files[FactorsFile]); err != nil {
		return nil, err
	}
	if len(files[TicketKeysFile]) > 0 {
		b.Keys, err = ParseKeys(files[TicketKeysFile])
	}
	b.Realms, _ = ParseRealms(files[RealmsFile])
	b.Realms.keys, _ = pveconf.ParseSections(files[ClientKeysFile])
	for _, x := range b.Realms.All() {
		if x.IsDirectory() {
			line, _, _ := strings.Cut(strings.TrimPrefix(string(files[BindPasswordFile(x.Name)]), "\ufeff"), "\n")
			b.Realms.setPassword(x.Name, strings.TrimSuffix(line, "\r"))
		}
	}
	return b, err
}

// Print is the inverse of [ReadDatabase]. The content of a file that is to be deleted is nil.
func (b *Database) Print() map[string][]byte {
	files := map[string][]byte{
		UsersFile: b.Config.Print(), PasswordsFile: b.Passwords.Print(":"), TokensFile: b.Secrets.Print(" "),
		FactorsFile: b.Factors.Print(), TicketKeysFile: b.Keys.Print(), RealmsFile: b.Realms.Print(),
		ClientKeysFile: b.Realms.PrintKeys(), PoolsFile: b.printPools(), IdentitiesFile: b.printIdentities(),
	}
	for realm, password := range b.Realms.passwords {
		files[BindPasswordFile(realm)] = nil
		if password != "" {
			files[BindPasswordFile(realm)] = []byte(password + "\n")
		}
	}
	return files
}

// Password returns a user's stored password hash. It is "" outside the pve realm; each host keeps its own PAM
// passwords.
func (b *Database) Password(user string) string {
	if name, realm, _ := SplitUser(user); realm == "pve" {
		return b.Passwords[name]
	}
	return ""
}

// Credential returns the stored hash of a user's password or a token's secret. If it changes, the ID may now belong to
// another user.
func (b *Database) Credential(id string) string {
	if _, _, isToken := SplitToken(id); isToken {
		return b.Secrets[id]
	}
	return b.Password(id)
}

// MayLogIn is [Config.MayLogIn], and also refuses the users of a deleted realm, because a new realm of that name may
// have another provider.
func (b *Database) MayLogIn(id string, now time.Time) error {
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

// RemoveUser is [Config.RemoveUser], and also deletes the user's secrets.
func (b *Database) RemoveUser(id string) error {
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

// RemoveToken is [Config.RemoveToken], and also deletes the token's secret.
func (b *Database) RemoveToken(id string) error {
	delete(b.Secrets, id)
	return b.Config.RemoveToken(id)
}

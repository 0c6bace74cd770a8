package access

import (
	"regexp"
	"strings"
)

// Root has all privileges, which cannot be revoked.
const Root = "root@pam"

// nameChars are the characters allowed in a user name. They exclude the separators of user.cfg and all Unicode
// whitespace, which the parser trims; either would let one name be read as another.
const nameChars = `[^\s:/,;\pZ\pC\x{FFFD}]+`

var (
	userID    = regexp.MustCompile(`^(` + nameChars + `)@([A-Za-z][A-Za-z0-9._-]+)$`)
	tokenID   = regexp.MustCompile(`^(` + nameChars + `@[A-Za-z][A-Za-z0-9._-]+)!([A-Za-z][A-Za-z0-9._-]+)$`)
	plainID   = regexp.MustCompile(`^[A-Za-z0-9._-]+$`)
	poolID    = regexp.MustCompile(`^[A-Za-z0-9._-]+(/[A-Za-z0-9._-]+){0,2}$`)
	storageID = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9._-]*[A-Za-z0-9]$`)
	aclPath   = regexp.MustCompile(`^[A-Za-z0-9._/-]+$`)
	slashes   = regexp.MustCompile(`/+`)
	// grantable matches the paths that a new ACL entry may have.
	grantable = regexp.MustCompile(`^(/` +
		`|/access(/groups(/[A-Za-z0-9._-]+)?|/realm(/[A-Za-z0-9._-]+)?)?` +
		`|/(nodes|storage)(/[A-Za-z0-9._-]+)?` +
		`|/pool(/[A-Za-z0-9._-]+){0,3}` +
		`|/vms(/[1-9][0-9]{2,})?` +
		`|/mapping(/[A-Za-z0-9._-]+){0,2}` +
		`|/sdn(/controllers(/[A-Za-z0-9_-]+)?|/(dns|fabrics|ipams|prefix-lists|route-maps)(/[A-Za-z0-9]+)?` +
		`|/zones(/[A-Za-z0-9._-]+){0,2}|/zones/[A-Za-z0-9._-]+/[A-Za-z0-9._-]+/[1-9][0-9]{0,3})?` +
		`)$`)
)

// SplitUser splits "name@realm"; ok is false if id is not a valid user ID.
func SplitUser(id string) (name, realm string, ok bool) {
	m := userID.FindStringSubmatch(id)
	if m == nil || len(id) > 64 {
		return "", "", false
	}
	return m[1], m[2], true
}

// SplitToken splits "name@realm!token"; ok is false if id is not a valid token ID.
func SplitToken(id string) (user, token string, ok bool) {
	m := tokenID.FindStringSubmatch(id)
	if m == nil {
		return "", "", false
	}
	return m[1], m[2], true
}

// NormalizePath returns the canonical form of an ACL path; ok is false if the path is invalid.
func NormalizePath(path string) (normal string, ok bool) {
	if isNormal(path) {
		return path, true
	}
	if path == "" || !aclPath.MatchString(path) {
		return "", false
	}
	return "/" + strings.Trim(slashes.ReplaceAllString(path, "/"), "/"), true
}

// isNormal reports whether a path is already canonical. It is the fast path for lists, which check one path per guest.
func isNormal(path string) bool {
	if path == "" || path[0] != '/' || len(path) > 1 && path[len(path)-1] == '/' {
		return false
	}
	for i := range len(path) {
		switch c := path[i]; {
		case c == '/' && (i == 0 || path[i-1] != '/'):
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9', c == '.', c == '_', c == '-':
		default:
			return false
		}
	}
	return true
}

package tree

import (
	"regexp"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// exclusion is a pattern of exclude-path. As in GNU tar, wildcards also match slashes, and a pattern without a leading
// slash matches in every directory. As in rsync, one with a trailing slash matches only directories.
type exclusion struct {
	path     *regexp.Regexp
	onlyDirs bool
}

// globToken matches an escaped character, a bracket expression or any other character.
var globToken = regexp.MustCompile(`(?s)\\.|\[[!^]?\]?(?:\[:[a-z]+:\]|[^\]])*\]|.`)

func parseExclusion(pattern string) (exclusion, error) {
	glob := strings.TrimRight(pattern, "/")
	var expr strings.Builder
	if expr.WriteString("(?s)"); strings.HasPrefix(pattern, "/") {
		expr.WriteString("^")
	} else if rest, ok := strings.CutPrefix(glob, "./"); ok { // the names in the archive start like this
		glob = rest
		expr.WriteString("^/")
	} else {
		expr.WriteString("/")
	}
	for _, token := range globToken.FindAllString(glob, -1) {
		switch {
		case token == "*":
			token = ".*"
		case token == "?":
			token = "."
		case len(token) > 3 && strings.HasPrefix(token, "[!"):
			token = "[^" + token[2:]
		case len(token) > 2 && token[0] == '[':
		case len(token) > 1 && token[0] == '\\':
			token = regexp.QuoteMeta(token[1:])
		default:
			token = regexp.QuoteMeta(token)
		}
		expr.WriteString(token)
	}
	re, err := regexp.Compile(expr.String() + "$")
	if err != nil {
		return exclusion{}, model.Invalidf("exclude-path", "%q is not a valid shell pattern", pattern)
	}
	return exclusion{re, strings.HasSuffix(pattern, "/")}, nil
}

// matches takes an absolute path.
func (e exclusion) matches(name string, isDir bool) bool {
	return (isDir || !e.onlyDirs) && e.path.MatchString(name)
}

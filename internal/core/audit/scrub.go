package audit

import (
	"cmp"
	"encoding/base64"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

const quotedOrWord = `("(?:[^"\\\n]|\\.)*"|'[^'\n]*'|\S+)`

var (
	// credential matches the secrets that can be recognized by their form: private keys, password hashes, tickets, join
	// keys, Ceph's keys and HTTP credentials.
	credential = regexp.MustCompile(`-----BEGIN [A-Z ]*PRIVATE KEY-----(?s:.*?-----END [A-Z ]*-----|[^\n]*)|` +
		`(?m:^[A-Za-z0-9+/]{64,70}$)|` + // a line of a key whose start is missing
		`\$(?:\d[a-z]?|y|gy|argon2\w*)\$\S+|PVE[A-Z]*:\S+::\S+|sauh1-\S{16,}|AQ[A-Za-z0-9+/]{36}==|` +
		`(?:Bearer|Basic) [\w.~+/=-]{8,}`)
	// labeled matches a value whose name says that it is secret, or was itself hidden.
	labeled = regexp.MustCompile(`(?i)((?:passw(?:or)?d|passphrase|secret|token|ticket|cookie|(?:api|[-_])key|` +
		`\(hidden\))=|(?:passw(?:or)?d|passphrase|secret|authorization)"?: +)` + quotedOrWord)
	// address matches a URL. Its path and query are the secret of many webhooks and downloads.
	address = regexp.MustCompile(`(://)(?:[^\s/"]*@)?([^\s/?#"]*)([/?#][^\s"]+)?`)
	// loggedParam matches a request's parameter in the agent's log.
	loggedParam = regexp.MustCompile(`( with\.)([\w-]+)=` + quotedOrWord)
	randomRun   = regexp.MustCompile(`[A-Za-z0-9+/_-]{16,}=*`)
)

// Scrub replaces what looks like a secret in free text.
func Scrub(text string) string {
	text = credential.ReplaceAllString(text, Hidden)
	if !strings.ContainsAny(text, "=:") {
		return text
	}
	text = loggedParam.ReplaceAllStringFunc(text, func(param string) string {
		if m := loggedParam.FindStringSubmatch(param); !Allowed(m[2]) && m[2] != "hidden" {
			return m[1] + m[2] + "=" + Hidden
		}
		return param
	})
	return labeled.ReplaceAllString(onlyHosts(text), "${1}"+Hidden)
}

// onlyHosts leaves only the scheme and the host of each URL.
func onlyHosts(text string) string {
	return address.ReplaceAllStringFunc(text, func(u string) string {
		m := address.FindStringSubmatch(u)
		if m[3] != "" {
			return m[1] + m[2] + "/" + Hidden
		}
		return m[1] + m[2]
	})
}

// minSecret is the length of the shortest secret that is searched for. Shorter ones would match ordinary words.
const minSecret = 6

// Secrets collects the cluster's secrets, to remove them from text in which they have no recognizable form.
type Secrets map[string]bool

// AddFile adds the hidden values of a configuration file, except for comments.
func (s Secrets) AddFile(key string, data []byte) {
	private := strings.HasPrefix(key, model.ConfigPrefix+"priv/") || strings.HasSuffix(key, ".key")
	for _, settings := range parse(key, data).settings {
		for _, one := range settings {
			switch {
			case !one.hidden() || one.key == commentKey:
			case one.key == otherKey && !private:
				s.AddText(one.value)
			default:
				s.add(one.value, true)
			}
		}
	}
}

// AddText adds the values in a script or another text whose names say that they are secret.
func (s Secrets) AddText(text string) {
	for _, m := range labeled.FindAllStringSubmatch(text, -1) {
		s.add(strings.Trim(m[2], `"'`), false)
	}
}

// add adds a value and those of its parts that a program may print alone. With decode, it also looks into base64.
func (s Secrets) add(value string, decode bool) {
	parts := randomRun.FindAllString(value, -1)
	for _, line := range strings.FieldsFunc(value, func(r rune) bool { return r == '\n' || r == 0 }) {
		line = strings.TrimSpace(line)
		_, assigned, _ := strings.Cut(line, "=")
		parts = append(parts, line, strings.Trim(assigned, `"'`), line[strings.LastIndexAny(line, " :")+1:])
		for property := range strings.SplitSeq(line, ",") {
			if name, value, _ := strings.Cut(property, "="); name != "name" {
				parts = append(parts, value)
			}
		}
		if u, err := url.Parse(line); err == nil {
			password, _ := u.User.Password()
			parts = append(parts, password)
		}
	}
	for _, part := range parts {
		if len(part) < minSecret || strings.Contains(part, "-----") { // Scrub needs the markers of a private key
			continue
		}
		quoted := strconv.Quote(part)
		s[part], s[quoted[1:len(quoted)-1]], s[url.QueryEscape(part)] = true, true, true
		if plain, err := base64.StdEncoding.DecodeString(part); decode && err == nil {
			s.add(string(plain), false)
		}
	}
}

// Scrubber returns a function that replaces these secrets, and applies [Scrub]. Keys and URLs come first, because
// a secret that is part of one would make the rest unrecognizable.
func (s Secrets) Scrubber() func(text string) string {
	var pairs []string
	longestFirst := func(a, b string) int { return cmp.Compare(len(b), len(a)) }
	for _, secret := range slices.SortedFunc(maps.Keys(s), longestFirst) {
		pairs = append(pairs, secret, Hidden)
	}
	known := strings.NewReplacer(pairs...)
	return func(text string) string {
		return Scrub(known.Replace(onlyHosts(credential.ReplaceAllString(text, Hidden))))
	}
}

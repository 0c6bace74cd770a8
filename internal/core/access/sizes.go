package access

import (
	"maps"
	"slices"

	"sauh.dev/sauh/internal/core/limits"
)

// Sizes measures the items of user.cfg that have a limit.
func Sizes(file []byte) (out []limits.Size) {
	c, _ := Parse(file) // the warnings are reported elsewhere
	comment := func(owner, text string) {
		out = append(out, limits.Length("the comment of "+owner, text, limits.MaxComment))
	}
	named := func(owner, name, text string) {
		out = append(out, limits.Length("the name of "+owner, name, limits.MaxName))
		comment(owner, text)
	}
	for _, id := range slices.Sorted(maps.Keys(c.Users)) {
		u := c.Users[id]
		comment("user "+id, u.Comment)
		for _, name := range slices.Sorted(maps.Keys(u.Tokens)) {
			named("token "+id+"!"+name, name, u.Tokens[name].Comment)
		}
		out = append(out, limits.Size{Item: "user " + id, N: len(u.Tokens), Limit: maxTokens, Unit: "tokens"},
			limits.Size{Item: "user " + id, N: u.commentBytes(), Limit: maxComments, Unit: "bytes of token comments"})
	}
	for _, name := range slices.Sorted(maps.Keys(c.Groups)) {
		named("group "+name, name, c.Groups[name].Comment)
	}
	for _, name := range slices.Sorted(maps.Keys(c.Pools)) {
		named("pool "+name, name, c.Pools[name].Comment)
	}
	for _, name := range slices.Sorted(maps.Keys(c.Roles)) {
		named("role "+name, name, "")
	}
	return out
}

// FactorSizes measures the items of priv/tfa.cfg that have a limit.
func FactorSizes(file []byte) (out []limits.Size) {
	factors, _ := ParseFactors(file) // an unreadable file has no entries
	for _, id := range slices.Sorted(maps.Keys(factors)) {
		if u := factors[id]; u != nil {
			out = append(out, limits.Size{
				Item: "user " + id, N: len(u.TOTP), Limit: maxApps, Unit: "authenticator apps",
			})
		}
	}
	return out
}

package vzdump

import (
	"cmp"
	"regexp"
	"strings"
	"unicode/utf8"

	"sauh.dev/sauh/internal/core/model"
)

const maxNotesTemplate = 1024

// notesToken matches an escape sequence or a variable.
var notesToken = regexp.MustCompile(`\\.|\{\{[^\s{}]+\}\}`)

// NotesValues are the variables of a notes template.
type NotesValues struct {
	Cluster, Node, GuestName string
	VMID                     model.VMID
}

func (v NotesValues) tokens() map[string]string {
	return map[string]string{
		`\n`: "\n", `\\`: `\`, "{{cluster}}": v.Cluster, "{{node}}": v.Node, "{{vmid}}": v.VMID.String(),
		"{{guestname}}": cmp.Or(v.GuestName, "VM "+v.VMID.String()),
	}
}

// ExpandNotes replaces the variables and escape sequences of Options.NotesTemplate. The values are not expanded again.
func ExpandNotes(template string, v NotesValues) string {
	tokens := v.tokens()
	return notesToken.ReplaceAllStringFunc(template, func(token string) string {
		if text, ok := tokens[token]; ok {
			return text
		}
		return token
	})
}

// LiteralNotes returns the template that expands to text, apart from the variables in it.
func LiteralNotes(text string) string {
	return strings.NewReplacer(`\`, `\\`, "\r\n", `\n`, "\n", `\n`).Replace(text)
}

func checkNotesTemplate(template string) error {
	const param = "notes-template"
	if utf8.RuneCountInString(template) > maxNotesTemplate {
		return model.Invalidf(param, "value may only be %d characters long", maxNotesTemplate)
	}
	if strings.ContainsAny(template, "\r\n") {
		return model.Invalidf(param, `contains a line break; write \n instead`)
	}
	known := NotesValues{}.tokens()
	for _, token := range notesToken.FindAllString(template, -1) {
		if _, ok := known[token]; !ok {
			return model.Invalidf(param, `unknown sequence %s; use {{cluster}}, {{guestname}}, {{node}}, {{vmid}}, `+
				`\n, or \\ for a backslash`, token)
		}
	}
	return nil
}

package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/cli/pve"
)

func manCommand(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "man DIR", Short: "Write the manual pages: sauh(1), and one for each noun, such as sauh-vm(1)",
		Example: "  sauh man /usr/local/share/man/man1\n  man sauh-vm", Args: command.Args("DIR"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := os.MkdirAll(args[0], 0o755); err != nil {
				return fmt.Errorf("make the directory for the pages: %w", err)
			}
			pages := 0
			for _, noun := range append([]*cobra.Command{cmd.Root()}, cmd.Root().Commands()...) {
				if !hasPage(noun) {
					continue
				}
				name := strings.ReplaceAll(noun.CommandPath(), " ", "-")
				if err := os.WriteFile(filepath.Join(args[0], name+".1"), []byte(manPage(env, name, noun)), 0o644); err != nil {
					return fmt.Errorf("write a page: %w", err)
				}
				pages++
			}
			env.Say("%s written to %s", output.Plural(pages, "page"), args[0])
			return nil
		},
	}
}

// hasPage leaves out what is there for other programs. The names of Proxmox VE's are hidden from the list of commands alone.
func hasPage(noun *cobra.Command) bool {
	return !noun.Hidden && noun.Name() != "help" || slices.Contains(pve.Programs(), noun.Name())
}

// exitStatuses are said in sauh(1) and in 'sauh --help'.
const exitStatuses = `0    it is done, or Ctrl-C ended what --watch or 'sauh event' showed
1    it was refused or it failed; one sentence on standard error says why
2, 3 'sauh doctor' found warnings, or errors
130  it was interrupted with Ctrl-C
'sauh vm agent VMID exec' ends as the program in the guest did.`

// manPage describes a noun with all that is below it. Root's page has a list of the others.
func manPage(env *command.Env, name string, noun *cobra.Command) string {
	var p roff
	p.line(`.TH %s 1 "" "Sauh %s" "Sauh"`, strings.ToUpper(name), env.Version.Version)
	p.line(".SH NAME\n%s \\- %s", roffText(name), roffText(noun.Short))
	p.line(".SH SYNOPSIS\n.B %s", roffText(synopsis(noun)))
	if noun.Long != "" {
		p.line(".SH DESCRIPTION")
		p.text(noun.Long)
	}
	if noun.HasParent() {
		p.flags(noun, ".SH OPTIONS")
		if noun.HasSubCommands() {
			p.line(".SH COMMANDS")
			p.commands(noun)
		}
	} else {
		p.line(".SH COMMANDS")
		for _, sub := range noun.Commands() {
			if hasPage(sub) {
				p.line(".TP\n.BR sauh\\-%s (1)\n%s", roffText(sub.Name()), roffText(sub.Short))
			}
		}
		p.line(".SH EXIT STATUS\n.nf")
		p.text(exitStatuses)
		p.line(".fi")
	}
	if noun.Example != "" {
		p.line(".SH EXAMPLES")
		p.example(noun.Example)
	}
	return p.String()
}

func synopsis(cmd *cobra.Command) string {
	if cmd.HasSubCommands() && cmd.Use == cmd.Name() {
		return cmd.CommandPath() + " COMMAND"
	}
	return cmd.UseLine()
}

// roff is the language of manual pages.
type roff struct{ strings.Builder }

func (p *roff) line(format string, args ...any) { fmt.Fprintf(p, format+"\n", args...) }

// roffText has every character stand for itself.
func roffText(s string) string {
	s = strings.NewReplacer(`\`, `\e`, "-", `\-`).Replace(output.OneLine(s))
	if strings.HasPrefix(s, ".") || strings.HasPrefix(s, "'") {
		return `\&` + s
	}
	return s
}

// text writes paragraphs. A line that is indented begins a new one; where it is a word and, after two spaces, what that means, all of that stands further right.
func (p *roff) text(s string) {
	for _, line := range strings.Split(s, "\n") {
		word, means, isItem := strings.Cut(strings.TrimLeft(line, " "), "  ")
		switch {
		case isItem && strings.HasPrefix(line, " "):
			p.line(".TP\n%s\n%s", roffText(word), roffText(strings.TrimLeft(means, " ")))
		case line == "":
			p.line(".PP")
		case strings.HasPrefix(line, " "):
			p.line(".br\n\\ %s", roffText(line))
		default:
			p.line("%s", roffText(line))
		}
	}
}

func (p *roff) example(s string) {
	p.line(".PP\n.nf")
	for _, line := range strings.Split(s, "\n") {
		p.line("\\ %s", roffText(line))
	}
	p.line(".fi")
}

func (p *roff) flags(cmd *cobra.Command, heading string) {
	cmd.NonInheritedFlags().VisitAll(func(f *pflag.Flag) {
		if f.Hidden || f.Name == "help" {
			return
		}
		if heading != "" {
			p.line("%s", heading)
			heading = ""
		}
		name, help := pflag.UnquoteUsage(f)
		flag := "--" + f.Name
		if f.Shorthand != "" {
			flag = "-" + f.Shorthand + ", " + flag
		}
		p.line(".TP\n.B %s\n%s", roffText(strings.TrimRight(flag+" "+name, " ")), roffText(help))
	})
}

// commands describes each command below cmd that can be run.
func (p *roff) commands(cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		if sub.Hidden || sub.Name() == "help" {
			continue
		}
		if !sub.HasSubCommands() || sub.Use != sub.Name() {
			p.line(".SS %s", roffText(sub.UseLine()))
			p.text(sub.Short + ".")
			if more := strings.TrimPrefix(sub.Long, sub.Short+". "); more != "" {
				p.line(".PP")
				p.text(more)
			}
			p.flags(sub, "")
			if sub.Example != "" {
				p.example(sub.Example)
			}
		}
		p.commands(sub)
	}
}

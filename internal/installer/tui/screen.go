package tui

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/gdamore/tcell/v2"
	"github.com/rivo/tview"

	"sauh.dev/sauh/internal/installer"
)

// errBack is the result of a page that the user left with Escape.
var errBack = errors.New("back")

// screen shows one page at a time. Its methods block until the user leaves the page. Pages fit 80 by 24 characters,
// and are readable without colors or line-drawing characters, as on a serial console.
type screen struct {
	app *tview.Application
	// texts are the translations; nil for English.
	texts map[string]string
}

const textWidth = 76

// t translates and formats.
func (s *screen) t(format string, args ...any) string {
	if translated, ok := s.texts[format]; ok {
		format = translated
	}
	return fmt.Sprintf(format, args...)
}

// describe translates the installer's own errors. Those of programs and servers stay English.
func (s *screen) describe(err error) string {
	text := err.Error()
	if p := new(installer.Problem); errors.As(err, &p) {
		text = s.t(p.Format, p.Args...)
	}
	return s.t("Error: %s", text)
}

// page is the frame around a list or a form.
type page struct {
	title, text string
	// err is shown below the text.
	err error
}

func highlighted() tcell.Style {
	return tcell.StyleDefault.Foreground(tcell.ColorBlack).Background(tcell.ColorSilver)
}

func (s *screen) show(p page, body tview.Primitive, keys string) {
	bar := func(text string) tview.Primitive {
		v := tview.NewTextView().SetText("  " + text).SetTextStyle(highlighted())
		v.SetBackgroundColor(tcell.ColorSilver)
		return v
	}
	column := tview.NewFlex().SetDirection(tview.FlexRow).AddItem(tview.NewBox(), 1, 0, false)
	paragraph := func(text, styleTag string) {
		lines := tview.WordWrap(tview.Escape(text), textWidth)
		view := tview.NewTextView().SetDynamicColors(true).SetWrap(false)
		column.AddItem(view.SetText(styleTag+strings.Join(lines, "\n")), len(lines)+1, 0, false)
	}
	paragraph(p.text, "")
	if p.err != nil {
		paragraph(s.describe(p.err), "[yellow::b]")
	}
	column.AddItem(body, 0, 1, true)
	middle := tview.NewFlex().AddItem(tview.NewBox(), 2, 0, false).AddItem(column, 0, 1, true)
	root := tview.NewFlex().SetDirection(tview.FlexRow).
		AddItem(bar("Sauh: "+p.title), 1, 0, false).AddItem(middle, 0, 1, true).AddItem(bar(keys), 1, 0, false)
	s.app.QueueUpdateDraw(func() { s.app.SetRoot(root, true) })
}

// outcome passes the first result of a page to the wizard.
type outcome[T any] chan T

func (o outcome[T]) set(v T) {
	select {
	case o <- v:
	default:
	}
}

func (o outcome[T]) wait(ctx context.Context) (v T, err error) {
	select {
	case v = <-o:
	case <-ctx.Done():
	}
	return v, ctx.Err()
}

// choose returns the index of the chosen item.
func (s *screen) choose(ctx context.Context, p page, selected int, items ...string) (int, error) {
	done := make(outcome[int], 1)
	list := tview.NewList().ShowSecondaryText(false).SetSelectedStyle(highlighted())
	for i, item := range items {
		list.AddItem(" "+tview.Escape(item)+" ", "", 0, func() { done.set(i) })
	}
	list.SetCurrentItem(max(selected, 0)).SetDoneFunc(func() { done.set(-1) })
	s.show(p, list, s.t("Up, Down: select   Enter: continue   Esc: back"))
	choice, err := done.wait(ctx)
	if choice < 0 {
		return 0, errBack
	}
	return choice, err
}

// field is a line of a form.
type field struct {
	label  string
	value  *string // keeps the text for the next visit
	secret bool
	// accept validates and stores the text.
	accept func(string) error
}

// ask shows a form until all its fields are accepted, in order.
func (s *screen) ask(ctx context.Context, p page, button string, fields ...field) error {
	for focus := 0; ; {
		done := make(outcome[[]string], 1)
		form := tview.NewForm().SetFieldStyle(highlighted()).SetLabelColor(tcell.ColorWhite).
			SetButtonStyle(tcell.StyleDefault.Foreground(tcell.ColorWhite).Background(tcell.ColorBlack)).
			SetButtonActivatedStyle(highlighted())
		form.SetBorderPadding(0, 0, 0, 0)
		var inputs []*tview.InputField
		for _, f := range fields {
			input := tview.NewInputField().SetLabel(f.label).SetFieldWidth(44).SetText(*f.value)
			if f.secret {
				input.SetMaskCharacter('*')
			}
			inputs = append(inputs, input)
			form.AddFormItem(input)
		}
		form.AddButton("< "+button+" >", func() {
			var texts []string
			for _, input := range inputs {
				texts = append(texts, input.GetText())
			}
			done.set(texts)
		}).SetCancelFunc(func() { done.set(nil) }).SetFocus(focus)
		s.show(p, form, s.t("Enter, Tab: next field   Ctrl+U: clear   Esc: back"))

		texts, err := done.wait(ctx)
		if err != nil {
			return err
		} else if texts == nil {
			return errBack
		}
		for i, f := range fields {
			*f.value = texts[i]
		}
		for focus = range fields {
			if p.err = fields[focus].accept(texts[focus]); p.err != nil {
				break
			}
		}
		if p.err == nil {
			return nil
		}
	}
}

// busy shows a page without input.
func (s *screen) busy(title, text string) {
	s.show(page{title: title, text: text}, tview.NewBox(), s.t("Please wait"))
}

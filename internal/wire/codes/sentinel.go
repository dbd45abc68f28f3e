package codes

type sentinel struct{ name, text string }

func (s *sentinel) Error() string { return s.text }

// Is lets a package test for a sentinel that it cannot import.
func (s *sentinel) Is(target error) bool {
	other, ok := target.(*sentinel)
	return ok && other.name == s.name
}

// Sentinel returns an error for use with errors.Is. It stands for every code whose row has name as
// its Err.
func Sentinel(name, text string) error { return &sentinel{name, text} }

// Matches reports whether target is the [Sentinel] of a code.
func Matches(code string, target error) bool {
	s, ok := target.(*sentinel)
	return ok && s.name == Of(code).Err
}

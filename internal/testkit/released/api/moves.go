package main

import (
	"go/token"
	"go/types"
	"regexp"
	"slices"
)

// route is a released package, and a current package to which some of its types have moved.
type route struct{ from, to *types.Package }

// moves lists the types that have moved, under the same name, and have left an alias behind.
type moves map[route][]string

func findMoves(old, current *module) moves {
	found := moves{}
	for path, from := range old.packages {
		if current.packages[path] == nil {
			continue
		}
		for _, name := range from.Scope().Names() {
			was, ok := from.Scope().Lookup(name).(*types.TypeName)
			is, stillType := current.packages[path].Scope().Lookup(name).(*types.TypeName)
			if !ok || !stillType || !was.Exported() || was.IsAlias() {
				continue
			}
			target, ok := types.Unalias(is.Type()).(*types.Named)
			if ok && target.Obj() != is && target.Obj().Name() == name {
				r := route{from, target.Obj().Pkg()}
				found[r] = append(found[r], name)
			}
		}
	}
	return found
}

// aliases returns incomplete packages that declare only the aliases of the moved types.
func (m moves) aliases() map[string]*types.Package {
	pkgs := map[string]*types.Package{}
	for r, names := range m {
		path := r.from.Path()
		if pkgs[path] == nil {
			pkgs[path] = types.NewPackage(path, r.from.Name())
		}
		for _, name := range names {
			pkgs[path].Scope().Insert(types.NewTypeName(token.NoPos, pkgs[path], name, r.to.Scope().Lookup(name).Type()))
		}
	}
	return pkgs
}

// subject matches the name at the start of a report such as "T.Field: removed" or "(*T).M: removed".
var subject = regexp.MustCompile(`\w+`)

// breakingChanges compares the fields and methods of each moved type with the released ones.
func (m moves) breakingChanges() (list []string) {
	for r, names := range m {
		for _, change := range incompatibilities(r.from, r.to) {
			if slices.Contains(names, subject.FindString(change)) {
				list = append(list, r.from.Path()+"."+change)
			}
		}
		list = append(list, r.namesakes(names)...)
	}
	slices.Sort(list)
	return list
}

// namesakes reports the released types that are declared again at the end of the route, but are not
// aliases. The comparison of the moved types would take the two for the same type.
func (r route) namesakes(moved []string) (list []string) {
	for _, name := range r.to.Scope().Names() {
		was, ok := r.from.Scope().Lookup(name).(*types.TypeName)
		_, declared := r.to.Scope().Lookup(name).(*types.TypeName)
		if ok && declared && was.Exported() && !was.IsAlias() && !slices.Contains(moved, name) {
			list = append(list, r.from.Path()+"."+name+": not an alias of "+r.to.Path()+"."+name)
		}
	}
	return list
}

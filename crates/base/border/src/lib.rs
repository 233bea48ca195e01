//! [`macro@boxed`], for async functions at the border of a crate.
//!
//! rustc compiles the body of an `async fn`, and all that it awaits or spawns, in each crate that awaits it, and at that
//! crate's optimization level. A plain function that returns a boxed future is compiled once, in its own crate.

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{Error, FnArg, ItemFn, Lifetime, Pat, ReturnType, Signature, Stmt, parse_macro_input, parse_quote};

/// Turns an `async fn` into a plain function that returns its future in a box. That costs one allocation per call.
///
/// As before, nothing runs until the first poll, and the future owns all arguments. It must be `Send`. A generic function is
/// refused, because its callers would still compile it.
#[proc_macro_attribute]
pub fn boxed(_: TokenStream, function: TokenStream) -> TokenStream {
    let ItemFn { attrs, vis, mut sig, block } = parse_macro_input!(function as ItemFn);
    let mut inputs = Inputs::default();
    sig.inputs.iter_mut().for_each(|input| inputs.visit_fn_arg_mut(input));
    if sig.asyncness.take().is_none() || inputs.are_generic || !sig.generics.params.is_empty() {
        let why = "expected an `async fn` without generic parameters; take a `dyn` argument instead";
        return Error::new(sig.ident.span(), why).into_compile_error().into();
    }
    let lifetimes = inputs.lifetimes;
    sig.generics = parse_quote!(<'future, #(#lifetimes: 'future),*>);
    sig.generics.where_clause = sig.receiver().map(|_| parse_quote!(where Self: 'future));
    let output = match &sig.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    sig.output = parse_quote!(-> ::std::pin::Pin<Box<dyn Future<Output = #output> + Send + 'future>>);
    let (captures, body) = (capture_arguments(&mut sig), block.stmts);
    quote! {
        #(#attrs)*
        #[allow(clippy::type_complexity)]
        #vis #sig {
            Box::pin(async move {
                // Gives the block its type, so that the body's results are coerced to it.
                if let Some(output) = None::<#output> {
                    return output;
                }
                #(#captures)*
                #(#body)*
            })
        }
    }
    .into()
}

/// Statements that move each whole argument into the future. An `async move` block alone takes only the fields that it names,
/// and the others would be dropped before it runs.
fn capture_arguments(signature: &mut Signature) -> Vec<Stmt> {
    let mut statements = Vec::new();
    for (index, input) in signature.inputs.iter_mut().enumerate() {
        match input {
            FnArg::Receiver(syn::Receiver { self_token, .. }) => {
                statements.push(parse_quote!(let _ = &#self_token;))
            }
            FnArg::Typed(argument) => {
                let name = match &*argument.pat {
                    Pat::Ident(pattern) => format_ident!("{}", pattern.ident.to_string()),
                    _ => format_ident!("argument_{index}"),
                };
                let pattern = std::mem::replace(&mut *argument.pat, parse_quote!(#name));
                statements.extend([parse_quote!(let #name = #name;), parse_quote!(let #pattern = #name;)]);
            }
        }
    }
    statements
}

/// Names the elided lifetimes of the arguments, which must outlive the future.
#[derive(Default)]
struct Inputs {
    lifetimes: Vec<Lifetime>,
    are_generic: bool,
}

impl VisitMut for Inputs {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            lifetime.ident = format_ident!("input_{}", self.lifetimes.len());
            self.lifetimes.push(lifetime.clone());
        }
    }

    fn visit_receiver_mut(&mut self, receiver: &mut syn::Receiver) {
        match &mut receiver.reference {
            Some((_, lifetime)) => self.visit_lifetime_mut(lifetime.get_or_insert(parse_quote!('_))),
            None => self.visit_type_mut(&mut receiver.ty),
        }
    }

    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        reference.lifetime.get_or_insert(parse_quote!('_));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    fn visit_type_impl_trait_mut(&mut self, _: &mut syn::TypeImplTrait) {
        self.are_generic = true;
    }

    // The lifetimes in `fn(&T)` and `Fn(&T)` belong to each call of that function.
    fn visit_type_bare_fn_mut(&mut self, _: &mut syn::TypeBareFn) {}

    fn visit_parenthesized_generic_arguments_mut(&mut self, _: &mut syn::ParenthesizedGenericArguments) {}
}

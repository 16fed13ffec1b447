//! Conditions of RBAC policies on the route of a request.
//!
//! Envoy's permissions cannot match a route's name. The `condition` of a policy can, and it is the syntax tree of a CEL
//! expression. It is false for a request that lacks one of its attributes.

use proto::google::api::expr::v1alpha1::{
    Constant, Expr,
    constant::ConstantKind,
    expr::{Call, ExprKind, Ident, Select},
};

/// Whether one of `names` selects the route, as in [`types::names::is_route`]. `None` without names.
pub(super) fn has_name(names: &[String]) -> Option<Expr> {
    match names {
        [] => None,
        [name] => {
            let is_equal = call(None, "_==_", vec![xds("route_name"), string(name)]);
            let is_part = call(Some(xds("route_name")), "startsWith", vec![string(&format!("{name}."))]);
            Some(call(None, "_||_", vec![is_equal, is_part]))
        }
        _ => {
            // The names form a balanced tree of ORs, which stays within protobuf's limit on nesting.
            let (left, right) = names.split_at(names.len() / 2);
            Some(call(None, "_||_", vec![has_name(left)?, has_name(right)?]))
        }
    }
}

/// Whether the route was generated from a resource of `namespace`.
pub(super) fn is_in_namespace(namespace: &str) -> Expr {
    // Istio's metadata names the resource as `/apis/GROUP/VERSION/namespaces/NAMESPACE/KIND/NAME`.
    let resource = ["filter_metadata", "istio", "config"].into_iter().fold(xds("route_metadata"), select);
    call(Some(resource), "contains", vec![string(&format!("/namespaces/{namespace}/"))])
}

/// Envoy's attribute `xds.NAME`.
fn xds(name: &str) -> Expr {
    select(expression(ExprKind::IdentExpr(Ident { name: "xds".to_owned() })), name)
}

fn select(operand: Expr, field: &str) -> Expr {
    let select = Select { operand: Some(Box::new(operand)), field: field.to_owned(), test_only: false };
    expression(ExprKind::SelectExpr(Box::new(select)))
}

fn call(target: Option<Expr>, function: &str, args: Vec<Expr>) -> Expr {
    expression(ExprKind::CallExpr(Box::new(Call { target: target.map(Box::new), function: function.to_owned(), args })))
}

fn string(text: &str) -> Expr {
    expression(ExprKind::ConstExpr(Constant { constant_kind: Some(ConstantKind::StringValue(text.to_owned())) }))
}

fn expression(kind: ExprKind) -> Expr {
    Expr { expr_kind: Some(kind), ..Expr::default() }
}

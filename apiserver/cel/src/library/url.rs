//! Functions of URLs.

use std::sync::Arc;

use crate::error::EvalError;
use crate::value::{CelMapKey, CelValue, MapValue, UrlValue};

/// Calls a function of URLs.
pub(crate) fn call<'a>(
    function: &'static str,
    arguments: &[CelValue<'a>],
) -> Result<CelValue<'a>, EvalError> {
    let url = match arguments {
        [CelValue::String(text)] if function == "isURL" => {
            return Ok(CelValue::Bool(UrlValue::is_valid(text)));
        }
        [CelValue::String(text)] => {
            let failed =
                |why| EvalError::new(format!("URL parse error during conversion from string: {why}"));

            return Ok(CelValue::Url(Arc::new(UrlValue::parse(text).map_err(failed)?)));
        }
        [CelValue::Url(url)] => url,
        _ => return Err(EvalError::NO_OVERLOAD),
    };

    Ok(match function {
        "getScheme" => CelValue::text(url.scheme.as_str()),
        "getHost" => CelValue::text(url.host()),
        "getHostname" => CelValue::text(url.host_parts().0),
        "getPort" => CelValue::text(url.host_parts().1),
        "getEscapedPath" => CelValue::text(url.escaped_path.as_str()),
        _ => query_map(url),
    })
}

fn query_map<'a>(url: &UrlValue) -> CelValue<'a> {
    let entries = url.query_values().into_iter().filter_map(|(key, values)| {
        let values: Vec<CelValue<'a>> = values.into_iter().map(CelValue::text).collect();

        Some((
            CelMapKey::new(CelValue::text(key))?,
            CelValue::List(values.into()),
        ))
    });

    CelValue::Map(MapValue::Shared(Arc::new(entries.collect())))
}

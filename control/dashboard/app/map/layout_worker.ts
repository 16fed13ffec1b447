// A Web Worker for the layout, because hundreds of cards take a second.
import { type LayoutRequest, place } from "./layout";

addEventListener("message", (event: MessageEvent<LayoutRequest>) => postMessage(place(event.data)));
